"""Common behaviour of all verbs: output formats, exit codes, keys and pages."""

from __future__ import annotations

import asyncio
import json
import os
import pty
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from coterie.api.sessions import id_of
from coterie.cli.primitives.batch import parse_commands
from coterie.cli.support import exits
from coterie.cli.support.verbs import payload
from coterie.errors import ConnectionLost, CoterieError, NoLeader, Overloaded, Refused, Timeout
from tests.cli.machine import Shell, serving
from tests.cli.running import coterie, finish, seen_at
from tests.client.proxied_node import ProxiedNode
from tests.host.systems import needs_linux
from tests.sessions import UNKNOWN


class Terminal:
    """A standard output that is a terminal."""

    def isatty(self) -> bool:
        return True


@pytest.fixture
def shell(shell: Shell) -> Shell:
    """Return a shell with a session."""
    shell.line("export COTERIE_SESSION=$(coterie sessions open -o name)")
    return shell


@pytest.mark.parametrize(
    ("line", "option"),
    [
        ("coterie locks acquire orders", "--session"),
        ("coterie locks release orders --session s", "--token"),
        ("coterie semaphores set printers", "--limit"),
    ],
)
def test_a_missing_option_is_reported_without_a_request(
    tmp_path: Path, line: str, option: str
) -> None:
    """With exit code 2."""
    ran = Shell("127.0.0.1:1", tmp_path).line(line)
    assert ran.code == 2
    assert f"Missing option '{option}'" in ran.err


@pytest.mark.long
async def test_a_slow_request_is_reported_in_a_terminal() -> None:
    """The command then succeeds."""
    told = asyncio.Event()

    async def gate(path: str) -> None:
        await told.wait()

    ours, theirs = pty.openpty()
    try:
        async with ProxiedNode() as server:
            server.gate = gate
            words = ("sessions", "open", "-o", "name", "--endpoints", server.endpoint)
            async with coterie(*words, stderr=theirs) as process:
                await seen_at(ours, b"coterie sessions open: no response yet; trying for 10s")
                told.set()
                out, _ = await process.communicate()
            [session] = server.sessions
        assert (process.returncode, id_of(out.decode())) == (0, session)
    finally:
        os.close(ours)
        os.close(theirs)


@pytest.mark.parametrize(
    ("error", "hint"),
    [
        (ConnectionLost("a: [SSL: CERTIFICATE_VERIFY_FAILED] unable to get"), "Add the authority"),
        (
            ConnectionLost("a: [SSL: CERTIFICATE_VERIFY_FAILED] certificate has expired"),
            "Renew the",
        ),
        (
            ConnectionLost("a: Hostname mismatch, certificate is not valid for 'a'"),
            "Use the host name",
        ),
        (
            ConnectionLost("a: [SSL: WRONG_VERSION_NUMBER] wrong version"),
            "The server does not use TLS",
        ),
        (ConnectionLost("a: Server disconnected"), "Check that this is the HTTP address"),
        (
            Refused("a answered 404", code="http_404", status=404, reason={}),
            "Check that this is the HTTP address",
        ),
        (
            ConnectionLost("a: connection refused"),
            "To see which nodes respond, run: coterie status",
        ),
        (NoLeader("nobody leads"), "To see which nodes respond"),
        (Overloaded("the queue is full"), None),
        (Refused("held", code="lock_held", status=409, reason={}), None),
    ],
)
def test_a_connection_error_has_a_hint(error: CoterieError, hint: str | None) -> None:
    """For people; programs only get the code."""
    first, *more = exits.describe(error, "table", command="coterie locks list").split("\n")
    assert first.endswith(error.detail)
    assert [line.startswith(hint or "-") for line in more] == ([True] if hint else [])
    assert json.loads(exits.describe(error, "json", command="coterie"))["detail"] == error.detail


class TestForms:
    """Output formats."""

    def test_a_pipe_gets_tab_separated_fields(self, shell: Shell) -> None:
        """Without headings, unless `-o table` is given."""
        shell.line("coterie locks acquire orders")
        name, mode, holders, queue, token, _ = (
            shell.line("coterie locks list").out.strip().split("\t")
        )
        assert (name, mode, holders, queue) == ("orders", "exclusive", "1", "0")
        assert token.isdecimal()
        shown = shell.line("coterie locks list -o table").out.splitlines()
        assert shown[0].split("  ")[0] == "NAME"
        assert len(shown) == 2

    def test_json_and_yaml_have_the_same_value(self, shell: Shell) -> None:
        """As the API returns it."""
        shell.line("coterie locks acquire orders")
        as_json = json.loads(shell.line("coterie locks show orders -o json").out)
        as_yaml = yaml.safe_load(shell.line("coterie locks show orders -o yaml").out)
        assert as_json == as_yaml
        assert as_json["holders"][0]["session"] == id_of(shell.variables["COTERIE_SESSION"])

    def test_one_object_is_shown_in_detail(self, shell: Shell) -> None:
        """With one field per line, and tables for its lists."""
        shell.line("coterie locks acquire orders")
        shown = shell.line("coterie locks show orders -o table").out
        assert "name:           orders\n" in shown
        assert "\nholders:\nSESSION" in shown
        piped = shell.line("coterie locks show orders").out.splitlines()
        assert piped[0] == "name\torders"
        assert piped[-1].startswith("holders\tsession=")

    def test_colours_are_only_for_terminals(
        self, shell: Shell, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """And only without NO_COLOR."""
        monkeypatch.setattr(
            "coterie.cli.support.rendering.sys", SimpleNamespace(stdout=Terminal(), maxsize=999)
        )
        assert "\x1b[1mNAME" in shell.run("locks", "list", terminal=True).out
        shell.variables["NO_COLOR"] = "1"
        assert "\x1b" not in shell.run("locks", "list", terminal=True).out
        ran = shell.run("locks", "acquire", "x", "--session", UNKNOWN.secret, terminal=True)
        assert (ran.code, "\x1b" in ran.err) == (3, False)

    def test_binary_data_is_base64(self, shell: Shell) -> None:
        """In both directions; control characters are escaped."""
        assert payload(b"\x00\xff") == {"base64": "AP8="}
        assert payload("\udcff") == {"base64": "/w=="}
        shell.run("jobs", "put", "raw", stdin=b"\x00\xff")
        shell.run("jobs", "put", "raw", "a\x1b[31mb")
        assert shell.run("jobs", "reserve", "raw", "--limit", "2").out.split("\t")[2] == (
            "base64:AP8="
        )
        assert "a\\x1b[31mb" in shell.run("jobs", "show", "2").out

    def test_all_pages_of_a_list_are_shown(self, shell: Shell) -> None:
        """With --limit, only that many, and where the next one starts."""
        for number in range(120):
            shell.run("semaphores", "set", f"s{number:03}", "--limit", "1")
        assert len(shell.line("coterie semaphores list -o name").out.split()) == 120
        assert len(json.loads(shell.line("coterie semaphores list -o json").out)["semaphores"]) == (
            120
        )
        shown = shell.line("coterie semaphores list --limit 2 -o table").out
        assert shown.splitlines()[-1] == "… there are more; raise --limit"

    def test_a_limit_can_need_several_pages(
        self, shell: Shell, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("coterie.gateway.operations.paging.BYTES_MAX", 2_500)
        for _ in range(6):
            shell.run("jobs", "put", "t", "x" * 800)
        assert shell.line("coterie jobs list t --limit 5 -o name").out.split() == [*"12345"]
        assert len(shell.line("coterie jobs list t --limit 9 -o name").out.split()) == 6


class TestExitCodes:
    """Exit codes."""

    def test_a_refusal_ends_with_1(self, shell: Shell) -> None:
        """As text, or as JSON for programs."""
        shell.line("OTHER=$(coterie sessions open -o name)")
        shell.line("coterie locks acquire orders --session $OTHER")
        ran = shell.line("coterie locks acquire orders")
        assert (ran.code, ran.out) == (1, "")
        assert f"held by session {id_of(shell.variables['OTHER'])}" in ran.err
        ran = shell.line("coterie locks acquire orders -o json")
        told = json.loads(ran.err)
        assert (ran.code, told["code"], told["holder"]) == (
            1,
            "lock_held",
            id_of(shell.variables["OTHER"]),
        )

    def test_a_negative_result_ends_with_1(self, shell: Shell) -> None:
        """A stale token, an empty tube, or a partly refused batch."""
        ran = shell.line("coterie locks check orders --token 99 -o json")
        assert (ran.code, json.loads(ran.out)["valid"]) == (1, False)
        assert shell.line("coterie jobs reserve mail").code == 1
        line = f'POST /v1/locks/x/release {{"session": "{UNKNOWN.secret}", "token": 1}}'
        assert shell.run("batch", "-", stdin=line.encode()).code == 1

    def test_stale_reads_show_the_age(self, shell: Shell) -> None:
        """On standard error."""
        ran = shell.line("coterie locks show orders --stale -o json")
        assert (ran.code, json.loads(ran.out)["name"]) == (0, "orders")
        assert "state of http://" in ran.err and "up to 0s old" in ran.err

    def test_a_missing_object_ends_with_3(self, shell: Shell) -> None:
        """Also if it has existed."""
        assert shell.line("coterie jobs show 77").code == 3
        assert shell.line("coterie sessions show 0-nobody").code == 3
        shell.line("coterie sessions close $COTERIE_SESSION")
        assert shell.line("coterie locks acquire orders").code == 3

    def test_invalid_input_ends_with_2(self, shell: Shell) -> None:
        """Whether the command or the node finds it."""
        for line in (
            "coterie locks acquire",
            "coterie sessions open --ttl soon",
            "coterie sessions open --ttl 1ms",
            "coterie tasks put reports",
            "coterie tasks finish reports weekly",
            "coterie batch nowhere",
            "coterie sessions open --meta nothing",
        ):
            assert shell.line(line).code == 2, line

    def test_an_unreachable_cluster_ends_with_4(self, tmp_path: Path) -> None:
        """Nothing has happened."""
        with serving() as endpoint:
            pass
        ran = Shell(endpoint, tmp_path).line("coterie locks list --timeout 100ms")
        assert (ran.code, ran.out) == (4, "")

    @pytest.mark.long
    async def test_an_unknown_outcome_ends_with_5(self) -> None:
        """With the key for repeating it safely. A lost read had no effect."""

        async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.readuntil(b"\r\n\r\n")
            writer.close()

        server = await asyncio.start_server(hang_up, "127.0.0.1", 0)
        async with server:
            host, port = server.sockets[0].getsockname()
            more = ("--endpoints", f"{host}:{port}", "--timeout", "100ms", "-o", "json")
            code, out, err = await finish("jobs", "put", "mail", "x", "--key", "mine", *more)
            told = json.loads(err)
            assert (code, out, told["definite"], told["key"]) == (5, "", False, "mine")
            code, _, err = await finish("jobs", "show", "1", *more)
            assert (code, "key" in json.loads(err)) == (4, False)

    @pytest.mark.long
    async def test_the_reported_key_repeats_all_requests_of_a_command(self) -> None:
        """The jobs were put, and the response was lost."""
        async with ProxiedNode() as node:
            put = ("jobs", "put", "t", "a", "b", "--endpoints", node.endpoint, "-o", "json")
            node.swallowed = ""
            code, _, err = await finish(*put, "--timeout", "1s")
            assert code == 5
            code, out, _ = await finish(*put, "--key", json.loads(err)["key"])
            assert [each["job"] for each in json.loads(out)["answers"]] == [1, 2]

    @pytest.mark.parametrize(
        ("error", "code", "of_a_read"),
        [
            (Refused("", code="x", status=409, reason={}), 1, 1),
            (Refused("", code="x", status=422, reason={}), 1, 1),
            (Refused("", code="x", status=400, reason={}), 2, 2),
            (Refused("", code="x", status=410, reason={}), 3, 3),
            (Refused("", code="x", status=429, reason={}), 4, 4),
            (Overloaded(""), 4, 4),
            (NoLeader(""), 4, 4),
            (NoLeader("", definite=False), 5, 4),
            (Timeout(""), 5, 4),
            (ConnectionLost(""), 5, 4),
        ],
    )
    def test_each_error_has_its_exit_code(self, error: Refused, code: int, of_a_read: int) -> None:
        """A lost read had no effect."""
        assert exits.code_of(error) == code
        assert exits.code_of(error, is_read=True) == of_a_read

    def test_the_message_of_an_unknown_outcome_has_the_key(self) -> None:
        assert "--key abc" in exits.describe(
            Timeout("late"), "table", command="coterie x", key="abc"
        )
        assert (
            json.loads(exits.describe(Timeout("late"), "json", command="", key="abc"))["key"]
            == "abc"
        )
        assert "--key" not in exits.describe(
            NoLeader("no"), "table", command="coterie x", key="abc"
        )


class TestRequests:
    """Requests."""

    def test_a_repeat_with_the_same_key_has_no_effect(self, shell: Shell) -> None:
        """Also with several jobs in one command."""
        for _ in range(2):
            ran = shell.line("coterie jobs put mail one two --key mine -o name")
            assert ran.out.split() == ["1", "2"]
        ran = shell.line("coterie jobs put mail other --key mine/0")
        assert (ran.code, "mine" in ran.err or "key" in ran.err) == (1, True)

    def test_many_jobs_are_put_in_atomic_batches(
        self, shell: Shell, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """The printed jobs are those of the first bodies, and the error is that of the refused job."""
        monkeypatch.setattr("coterie.client.rpc.batches.COMMANDS_MAX", 2)
        monkeypatch.setattr("coterie.api.limits.JOBS_MAX", 3)
        ran = shell.line("coterie jobs put mail a b c d e -o name")
        assert (ran.code, ran.out.split()) == (4, ["1", "2"])
        assert shell.line("coterie jobs list mail -o name").out.split() == ["1", "2"]
        assert shell.line("coterie jobs put mail a b --job-key k").code == 2

    def test_results_before_an_error_are_shown(self, shell: Shell) -> None:
        """The cancelled jobs, and then the error."""
        shell.line("coterie jobs put mail one two --delay 1h")
        ran = shell.line("coterie jobs cancel 1 0 2 -o name")
        assert (ran.code, ran.out) == (2, "1\n")

    def test_lock_with_a_verb_is_locks(self, shell: Shell) -> None:
        """Unless a command follows."""
        assert shell.line("coterie lock acquire orders -o name").out.strip().isdecimal()
        assert shell.run("lock", "list", "--", "true").code == 0
        assert shell.run("locks", "run", "list", "--", "true").code == 0
        assert shell.line("coterie session list -o name").out.strip() == id_of(
            shell.variables["COTERIE_SESSION"]
        )

    def test_files_and_lines_are_bodies(self, shell: Shell, tmp_path: Path) -> None:
        """One job for each file or line; - is the standard input."""
        (tmp_path / "a.txt").write_text("from a file\n")
        assert shell.line("coterie jobs put t --file a.txt -o name").out == "1\n"
        ran = shell.run("jobs", "put", "t", "x", "-", "y", "--lines", "-o", "name", stdin=b"p\nq\n")
        assert ran.out.split() == ["2", "3", "4", "5"]
        ran = shell.run("jobs", "reserve", "t", "--limit", "9", "-o", "json")
        bodies = [job["body"] for job in json.loads(ran.out)["jobs"]]
        assert bodies == ["from a file\n", "x", "p", "q", "y"]
        assert shell.line("coterie jobs put t x --file a.txt").code == 2


def test_a_batch_is_json_or_lines() -> None:
    """An invalid line is reported."""
    command = {"call": "DELETE /v1/jobs/7"}
    assert parse_commands(json.dumps([command])) == [command]
    assert parse_commands(json.dumps({"commands": [command]})) == [command]
    assert parse_commands(f"# two\n\nDELETE  /v1/jobs/7\n{json.dumps(command)}\n") == [command] * 2
    assert parse_commands('PUT /v1/x {"limit": 3}') == [{"call": "PUT /v1/x", "limit": 3}]
    for text in ("DELETE", '{"limit": 3}\n{"limit": 3}', "PUT /v1/x {3}"):
        with pytest.raises(ValueError, match="line 1"):
            parse_commands(text)


class TestCompletion:
    """Shell completion."""

    @pytest.mark.parametrize("kind", ["bash", "zsh", "fish"])
    def test_each_shell_has_a_script(self, kind: str, tmp_path: Path) -> None:
        """It calls `coterie` with an environment variable."""
        ran = Shell("127.0.0.1:1", tmp_path).run("completion", kind)
        assert (ran.code, "_COTERIE_COMPLETE" in ran.out) == (0, True)

    def test_fish_completes_names_with_a_comma(self, tmp_path: Path) -> None:
        """Type and value are separated at the first comma only."""
        script = Shell("127.0.0.1:1", tmp_path).run("completion", "fish").out
        assert 'string split --max 1 "," $completion' in script

    @needs_linux  # click needs bash 4.4, and macOS has 3.2.
    def test_bash_accepts_its_script(self, tmp_path: Path) -> None:
        """It calls the command `coterie`."""
        script = Shell("127.0.0.1:1", tmp_path).run("completion", "bash").out
        done = subprocess.run(
            ["bash", "-c", f"{script}\ncomplete -p coterie"], capture_output=True, check=True
        )
        assert done.stdout.decode().endswith(" coterie\n")

    @pytest.mark.long
    def test_names_in_the_cluster_are_completed(self, shell: Shell) -> None:
        """And commands, verbs, options and choices."""
        shell.line("coterie locks acquire orders")
        shell.line("coterie locks acquire other")

        def complete(*words: str) -> set[str]:
            line = " ".join(("coterie", *words))
            environ = {
                "_COTERIE_COMPLETE": "bash_complete",
                "COMP_WORDS": line,
                "COMP_CWORD": str(len(words)),
            }
            shell.variables |= environ
            return {each.partition(",")[2] for each in shell.run().out.split("\n") if each}

        assert complete("locks", "show", "ord") == {"orders"}
        assert complete("locks", "acquire", "o") == {"orders", "other"}
        assert id_of(shell.variables["COTERIE_SESSION"]) in complete("sessions", "show", '""')
        assert "acquire" in complete("locks", "acq")
        shell.endpoint = "127.0.0.1:1"
        assert complete("locks", "show", "ord") == set()
