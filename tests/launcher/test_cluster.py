"""The folder and settings of a local cluster, and the output of `coterie dev`."""

from __future__ import annotations

import json
import shlex
import signal
import socket
import stat
from pathlib import Path

import pytest

from coterie.cli.dev import up
from coterie.config.loading import load
from coterie.launcher.cluster import (
    CannotStart,
    LocalCluster,
    members_from_ports,
    members_on_free_ports,
)
from tests.cli.admin.test_status import state as view_of


def prepared(folder: Path, count: int = 3) -> LocalCluster:
    """Return a cluster with its folder."""
    cluster = LocalCluster(folder, members_on_free_ports(count))
    cluster.prepare()
    return cluster


class TestFolder:
    """The files in the folder."""

    def test_each_node_gets_valid_settings(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """With its own data folder, all peers, and a common secret."""
        cluster = prepared(tmp_path / "new" / "folder")
        monkeypatch.setattr("sys.argv", ["/opt/bin/coterie", "dev"])
        command = cluster.command_of("n2")
        found = load({}, {}, file=Path(command[-1]))
        assert command[:3] == ("/opt/bin/coterie", "serve", "--config")
        assert (found.node, found.data) == ("n2", cluster.folder / "n2")
        assert found.peers == {name: cluster.members[name].listen for name in ("n1", "n3")}
        assert (found.http, found.warnings) == (cluster.members["n2"].http, ())

    def test_the_secret_is_created_once(self, tmp_path: Path) -> None:
        """Only its owner can read it."""
        prepared(tmp_path)
        secret = (tmp_path / "secret").read_text(encoding="ascii")
        assert stat.S_IMODE((tmp_path / "secret").stat().st_mode) == 0o600
        assert len(secret) > 32
        prepared(tmp_path)
        assert (tmp_path / "secret").read_text(encoding="ascii") == secret

    @pytest.mark.parametrize("count", [1, 5])
    def test_the_number_of_nodes_cannot_change(self, tmp_path: Path, count: int) -> None:
        """New nodes could outvote those with the data."""
        for name in ("n1", "n2", "n3"):
            (tmp_path / name).mkdir()
        prepared(tmp_path, 3)
        with pytest.raises(CannotStart, match=r"cluster of 3 nodes.*use --nodes 3, or another"):
            prepared(tmp_path, count)


class TestPorts:
    """The addresses of the nodes."""

    def test_ports_are_consecutive(self) -> None:
        members = members_from_ports(3, http_base=7101, peer_base=7201)
        assert [member.url for member in members] == [
            "http://127.0.0.1:7101",
            "http://127.0.0.1:7102",
            "http://127.0.0.1:7103",
        ]
        assert [member.listen.port for member in members] == [7201, 7202, 7203]

    def test_a_port_in_use_is_reported(self, tmp_path: Path) -> None:
        """Before anything is written or started."""
        with socket.socket() as taken:
            taken.bind(("127.0.0.1", 0))
            taken.listen()
            port = taken.getsockname()[1]
            cluster = LocalCluster(
                tmp_path / "new", members_from_ports(1, http_base=port, peer_base=port)
            )
            with pytest.raises(CannotStart, match=rf"127\.0\.0\.1:{port}: .*use --http-base"):
                cluster.prepare()
        assert not cluster.folder.exists()


class TestShown:
    """The output of `coterie dev`."""

    def test_the_welcome_has_urls_and_examples(self, tmp_path: Path) -> None:
        cluster = LocalCluster(tmp_path, members_from_ports(3, http_base=7101, peer_base=7201))
        state = view_of(leader="n2", voters=["n1", "n2", "n3"])
        lines = up.welcome(cluster, state).splitlines()
        assert ["n2", "http://127.0.0.1:7102", "leader"] in map(str.split, lines)
        assert any("http://127.0.0.1:7101/docs" in line for line in lines)
        [request] = [shlex.split(line) for line in lines if "curl" in line]
        assert "127.0.0.1:7102/v1/locks/orders/acquire" in request

    @pytest.mark.parametrize(
        ("http_base", "words"),
        [
            (7101, ["status"]),
            (8101, ["status", "--endpoints", "127.0.0.1:8101,127.0.0.1:8102,127.0.0.1:8103"]),
        ],
    )
    def test_the_welcome_has_a_status_command(
        self,
        http_base: int,
        words: list[str],
        tmp_path: Path,
        monkeypatch: pytest.MonkeyPatch,
    ) -> None:
        """As the user called `coterie`, with endpoints if they are not the default."""
        monkeypatch.setattr("sys.argv", [".venv/bin/coterie", "dev"])
        cluster = LocalCluster(tmp_path, members_from_ports(3, http_base=http_base, peer_base=7201))
        state = view_of(leader="n2", voters=["n1", "n2", "n3"])
        lines = [shlex.split(line) for line in up.welcome(cluster, state).splitlines()]
        assert [".venv/bin/coterie", *words] in lines

    @pytest.mark.parametrize(
        ("line", "shown"),
        [
            ({"event": "serving", "level": "info"}, None),
            ({"event": "slow disk", "level": "warning", "ms": 7}, "warning slow disk ms=7"),
            ({"event": "fatal", "level": "critical"}, "critical fatal"),
        ],
    )
    def test_only_warnings_and_errors_are_shown(
        self, line: dict[str, object], shown: str | None
    ) -> None:
        """As text."""
        assert up.relevant(json.dumps(line), is_stopping=False) == shown

    def test_warnings_are_hidden_while_nodes_stop(self) -> None:
        """Errors are not."""
        for level, shown in (("warning", None), ("error", "error gone")):
            line = json.dumps({"event": "gone", "level": level})
            assert up.relevant(line, is_stopping=True) == shown

    def test_other_lines_are_shown_unchanged(self) -> None:
        """Such as a traceback during the start."""
        assert up.relevant("Traceback (most recent call last):", is_stopping=True)
        assert up.relevant("  ", is_stopping=False) is None
        assert up.readable('{"no": "event"}') == '{"no": "event"}'

    def test_an_exception_is_shown_below_its_line(self) -> None:
        """As text or JSON."""
        line = json.dumps({"event": "fatal", "level": "critical", "exception": "Traceback: x"})
        assert up.readable(line) == "critical fatal\nTraceback: x"


async def test_a_start_without_a_leader_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """After the output of the nodes."""
    monkeypatch.setattr(up, "READY_WITHIN_S", 0.0)
    cluster, screen = prepared(tmp_path, 1), up.Screen(is_verbose=False)
    try:
        assert await up._show(cluster, screen) == 1
    finally:
        await cluster.kill()
    assert capsys.readouterr().err.endswith("coterie dev: no leader within 0 s\n")


async def test_a_signal_to_a_node_that_has_just_ended_keeps_its_return_code(tmp_path: Path) -> None:
    """The signals race with the thread in which asyncio waits for the node, so this is repeated."""
    cluster = prepared(tmp_path, 1)
    cluster.program = ("-c", "import signal; signal.pause()")
    for _ in range(50):
        await cluster.start()
        for _ in range(2_000):
            cluster.signal("n1", signal.SIGKILL)
        assert await cluster.ended("n1") == -signal.SIGKILL
