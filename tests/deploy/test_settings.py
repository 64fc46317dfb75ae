"""All settings, files, metrics and ports in `deploy/` exist."""

from __future__ import annotations

import ast
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.config.settings import DEFAULTS
from coterie.config.values import Address
from jepsen.tools import debian_programs
from tests.deploy.files import DEPLOY, ROOT, SETTINGS, VARIABLE, document, every_file, example_node
from tests.docs.pages import blocks_of, text_of

METRIC = re.compile(r"\b(?:coterie_(?!node\b|docs\b)[a-z0-9_]+|process_[a-z_]+)\b")
PORTS = {DEFAULTS["http"].port, DEFAULTS["listen"].port}


@pytest.mark.parametrize("file", every_file(), ids=lambda file: file.name)
def test_all_variables_are_settings(file: Path) -> None:
    """Nodes ignore unknown COTERIE_ variables."""
    named = set(VARIABLE.findall(file.read_text(encoding="utf-8")))
    # Kubernetes could add this one, so the documentation warns of it.
    assert named - SETTINGS <= {"COTERIE_PORT"}


def test_the_documentation_has_the_right_ports() -> None:
    for key in ("http", "listen"):
        assert f"| `{key}` ({DEFAULTS[key].port}) |" in text_of("access.md")


@pytest.mark.parametrize("page", ["systemd.md", "containers.md"])
def test_deploy_test_runs_the_commands_of_the_manual(page: str) -> None:
    """Except for those with toxiproxy, whose image it lacks: see test_cut.py."""
    tests = "".join(file.read_text() for file in Path(__file__).parent.glob("on_*.py"))
    blocks = [each for each in blocks_of(page, text_of(page)) if each.language == "console"]
    wanted = {each.id for each in blocks if "deploy/cut" not in each.text}
    assert set(re.findall(rf'"{page}#([\w-]+)"', tests)) == wanted


@pytest.mark.parametrize("name", ["alerts.yaml", "grafana.json"])
def test_all_metrics_exist(name: str) -> None:
    """According to the source code; test_cut.py checks a real node."""
    known = known_metrics()
    text = (DEPLOY / name).read_text(encoding="utf-8")
    unknown = {
        metric
        for metric in METRIC.findall(text)
        if metric not in known and not metric.endswith("_") and not metric.startswith("process_")
    }
    assert unknown == set()


def known_metrics() -> set[str]:
    """Return the names of metrics in Prometheus, from the source code."""
    from coterie.machine.machine import Counts
    from coterie.node.settings import Counters

    known = {f"coterie_machine_{field}" for field in Counts.__struct_fields__}
    known |= {f"coterie_node_{field}_total" for field in Counters.__dataclass_fields__}
    for place in (
        "gateway/routes/metrics.py",
        "gateway/object_metrics.py",
        "telemetry/metrics.py",
    ):
        tree = ast.parse((ROOT / "cluster" / "coterie" / place).read_text(encoding="utf-8"))
        names = {
            node.value
            for node in ast.walk(tree)
            if isinstance(node, ast.Constant)
            and isinstance(node.value, str)
            and re.fullmatch(r"coterie_[a-z_]+", node.value)
        }
        known |= {f"{name}{end}" for name in names for end in ("", "_total", "_bucket")}
    return known


def test_alerts_are_complete() -> None:
    """Each has a unique name, an expression, a severity and a description."""
    rules = [
        rule for group in document(DEPLOY / "alerts.yaml")["groups"] for rule in group["rules"]
    ]
    names = [rule["alert"] for rule in rules]
    assert len(set(names)) == len(names) > 5
    for rule in rules:
        assert rule["expr"] and rule["annotations"]["summary"]
        assert rule["labels"]["severity"] in ("warning", "critical")
        assert rule["expr"].count("(") == rule["expr"].count(")")


@pytest.mark.long
def test_alerts_fire() -> None:
    """Also if all nodes are down."""
    promtool = debian_programs.found("promtool")
    rules = Path(__file__).with_name("alerts.test.yaml")
    ended = subprocess.run(
        [promtool, "test", "rules", rules], capture_output=True, text=True, check=False
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr


def test_panels_of_the_dashboard_do_not_overlap() -> None:
    panels = json.loads((DEPLOY / "grafana.json").read_text(encoding="utf-8"))["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    taken: set[tuple[int, int]] = set()
    for panel in panels:
        at = panel["gridPos"]
        cells = {
            (x, y)
            for x in range(at["x"], at["x"] + at["w"])
            for y in range(at["y"], at["y"] + at["h"])
        }
        assert max(x for x, _ in cells) < 24 and not cells & taken
        taken |= cells
        assert all('{job="$job"}' in target["expr"] for target in panel["targets"])


def test_links_of_the_documentation_are_valid() -> None:
    """And it mentions all files of the folder."""
    text = (DEPLOY / "README.md").read_text(encoding="utf-8")
    for link in re.findall(r"\]\((?!#)([^)]+)\)", text):
        assert (DEPLOY / link.partition("#")[0]).exists(), link
    untold = [
        file.name
        for file in every_file()
        if file.name != "README.md" and file.name not in text and file.parent == DEPLOY
    ]
    assert untold == []


def test_the_example_settings_are_valid(tmp_path: Path) -> None:
    node = example_node(tmp_path)
    assert node.access and node.has_tls and node.has_https
    assert node.http.port in PORTS and node.listen.port in PORTS
    assert len(node.peers) == 2 and node.node not in node.peers
    assert all(
        isinstance(at, Address) and at.port == node.listen.port for at in node.peers.values()
    )


@pytest.mark.parametrize("rules", ["check", "format"])
def test_the_script_passes_the_linter(rules: str) -> None:
    """Ruff only finds files with the suffix .py."""
    more = ["--check"] if rules == "format" else []
    ended = subprocess.run(
        [sys.executable, "-m", "ruff", rules, *more, "--no-cache", str(DEPLOY / "cut")],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
