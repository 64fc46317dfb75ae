"""`coterie serve`: settings and errors."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import trustme

from coterie.cli import main
from coterie.config.settings import SETTINGS
from tests.cli.running import finish, runner

LEAST = ["serve", "--node", "n1", "--data", "here"]


def test_the_help_has_all_settings_except_secrets_and_hidden_ones() -> None:
    """All users can read the arguments of a process."""
    shown = runner().invoke(main, ["serve", "--help"]).output
    for entry in SETTINGS:
        assert (f"--{entry.key.replace('_', '-')} " in shown) != (
            entry.is_secret or entry.is_hidden
        )


def test_print_config_shows_values_and_sources() -> None:
    """As a table, with warnings on standard error."""
    shown = runner().invoke(
        main,
        [*LEAST, "--print-config", "--peers", "n2=127.0.0.1:1", "--peers", "n3=127.0.0.1:2"],
        env={"COTERIE_CLUSTER": "mine", "COTERIE_SECRET": "not to be seen by anyone"},
    )
    rows = {line.split()[0]: line for line in shown.stdout.splitlines()}
    assert shown.exit_code == 0
    assert rows["cluster"].split() == ["cluster", "mine", "environment", "COTERIE_CLUSTER"]
    assert "n2=127.0.0.1:1,n3=127.0.0.1:2" in rows["peers"]
    assert "flag --peers" in rows["peers"]
    assert "not to be seen" not in shown.stdout + shown.stderr


def test_print_config_as_json(tmp_path: Path) -> None:
    """For programs."""
    file = tmp_path / "n1.toml"
    file.write_text('node = "n1"\ndata = "d"\nround_trip_ms = "50ms"\n', encoding="utf-8")
    shown = runner().invoke(main, ["serve", "--config", str(file), "--print-config", "-o", "json"])
    assert json.loads(shown.stdout)["round_trip_ms"] == {"value": 50, "origin": f"file {file}"}


@pytest.mark.parametrize("output", ["table", "json"])
def test_print_config_shows_a_value_of_every_setting(tmp_path: Path, output: str) -> None:
    file = tmp_path / "file"
    file.write_text("a secret that is long enough")
    by_shape = {
        "NAME": "n1",
        "TEXT": "text",
        "ROLE": "role",
        "URL": "http://ann:hush@a.example:1",
        "FILE": str(file),
        "DIR": str(tmp_path),
        "HOST:PORT": "[::1]:1",
        "NAME=URL,…": "a=https://a.example,b=https://b.example",
        "NAME,…": "a.example,b.example",
        "NETWORK,…": "10.0.0.0/8,::1/128",
        "NODE=HOST:PORT,…": "n2=a:1,n3=b:1",
        "HOST:PORT=HOST:PORT,…": "a:1=c:1,b:1=c:2",
    }
    given = {
        entry.variable: by_shape.get(entry.shape)
        or ("on" if isinstance(entry.default, bool) else str(entry.default))
        for entry in SETTINGS
        if entry.key != "secret"
    }
    shown = runner().invoke(main, ["serve", "--print-config", "-o", output], env=given)
    assert shown.exit_code == 0, shown.stderr
    assert "hush" not in shown.stdout + shown.stderr
    for variable, value in given.items():
        assert f"environment {variable}" in shown.stdout
        if output == "table" and "," in value:
            assert value in shown.stdout


def test_invalid_settings_end_with_2() -> None:
    """All of them are reported."""
    shown = runner().invoke(main, ["serve", "--http", "nowhere"])
    assert shown.exit_code == 2
    assert "coterie serve: 3 settings are wrong:" in shown.stderr
    assert 'http: "nowhere" (flag --http) has no port' in shown.stderr


async def test_an_unusable_data_folder_ends_with_65(tmp_path: Path) -> None:
    """With one line that names the setting and the problem; no traceback."""
    file = tmp_path / "file"
    file.touch()
    code, _, err = await finish("serve", "--node", "n1", "--data", str(file))
    assert code == 65
    said = [json.loads(line) for line in err.splitlines()][-1]
    assert said["reason"].startswith(
        f'data: "{file}" cannot be used: file exists; use a writable folder'
    )


@pytest.mark.parametrize("setting", ["http", "listen", "front_sync"])
@pytest.mark.long
async def test_an_address_in_use_ends_with_71(tmp_path: Path, setting: str) -> None:
    """With the name of the setting, and a hint."""
    addresses = {"http": "127.0.0.1:0", "listen": "127.0.0.1:0"}
    with socket.create_server(("127.0.0.1", 0)) as taken:
        addresses[setting] = f"127.0.0.1:{taken.getsockname()[1]}"
        flags = [f"--{key.replace('_', '-')}={address}" for key, address in addresses.items()]
        code, _, err = await finish("serve", "--node", "n1", "--data", str(tmp_path), *flags)
    assert code == 71
    said = [json.loads(line) for line in err.splitlines()][-1]
    assert said["reason"] == (
        f"{setting}: cannot listen on {addresses[setting]}: address already in use; "
        "stop the other process, or choose another port"
    )


@pytest.mark.long
async def test_a_foreign_address_ends_with_71(tmp_path: Path) -> None:
    """No interface of this machine has it."""
    flags = ("--http", "192.0.2.1:7101", "--insecure", "on", "--listen", "127.0.0.1:0")
    code, _, err = await finish("serve", "--node", "n1", "--data", str(tmp_path), *flags)
    assert code == 71
    assert "http: cannot listen on 192.0.2.1:7101" in err
    assert "it is not an address of this machine" in err


@pytest.mark.long
async def test_invalid_certificates_end_with_2(tmp_path: Path) -> None:
    """With the name of the setting."""
    junk, good = tmp_path / "junk.pem", tmp_path / "good.pem"
    junk.write_text("junk\n", encoding="ascii")
    trustme.CA().cert_pem.write_to_path(str(good))
    for authority, named in ((junk, "tls_ca: "), (good, "tls_cert and tls_key: ")):
        flags = ("--tls-cert", str(junk), "--tls-key", str(junk), "--tls-ca", str(authority))
        code, _, err = await finish(
            "serve", "--node", "n1", "--data", str(tmp_path / "data"), *flags
        )
        assert code == 2
        reason = json.loads(err.splitlines()[-1])["reason"]
        assert reason.startswith(named)
        assert "cannot be used" in reason
        assert reason.endswith(("(PEM in UTF-8)", "(PEM in UTF-8, without a password)"))


def test_sigterm_ends_the_start_even_where_exceptions_are_dropped() -> None:
    """Python drops them in finalizers, and while it compiles the constants of a module."""
    program = """
import signal, sys
from coterie.__main__ import main

class Signaller:
    def __del__(self):
        signal.raise_signal(signal.SIGTERM)

def on_event(event, arguments):
    if event == "import" and arguments[0] == "click":
        Signaller()

sys.addaudithook(on_event)
main()
"""
    command = [sys.executable, "-c", program, *LEAST, "--print-config"]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "", "")
