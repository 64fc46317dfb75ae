"""Files and arguments as people give them: with byte-order marks, in other encodings, or far too large."""

from __future__ import annotations

import json
import os
from codecs import BOM_UTF8
from pathlib import Path

import pytest

from coterie.cli.importing import commands
from tests.cli.machine import Ran, Shell
from tests.cli.running import clean_environ, finish

PUT = b'POST /v1/tubes/t/jobs {"body": "a"}\r\n\r\n'
DEEP = "[" * 100_000
LATIN = os.fsdecode(b"caf\xe9")


@pytest.fixture
def offline(tmp_path: Path) -> Shell:
    """Return a shell without a cluster."""
    return Shell("127.0.0.1:1", tmp_path)


def bodies_of(shell: Shell, ran: Ran) -> list[object]:
    """Return the bodies of the jobs whose ids a command has printed."""
    assert ran.code == 0, ran
    shown = (shell.run("jobs", "show", job, "-o", "json") for job in ran.out.split())
    return [json.loads(each.out)["body"] for each in shown]


def refusal_of(ran: Ran) -> str:
    """Return the message of a usage error."""
    assert (ran.code, ran.out) == (2, ""), ran
    return ran.err.splitlines()[-1]


@pytest.mark.parametrize(
    ("options", "given", "bodies"),
    [
        (["--lines"], BOM_UTF8 + b"a\r\nb\r\n", ["a", "b"]),
        (["--lines"], b"a\n\nb\n\n \r\n", ["a", "", "b"]),
        (["--lines"], "a\u2028b\x0cc\n".encode(), ["a\u2028b\x0cc"]),
        (["--lines"], b"\n", []),
        (["--lines", "--json"], BOM_UTF8 + b"[1]\r\n2\r\n\r\n", [[1], 2]),
        (["--json"], BOM_UTF8 + b"[1]\r\n", [[1]]),
        (["--json", "--file", "input"], BOM_UTF8 + b"[1]\r\n", [[1]]),
        (["--file", "input"], BOM_UTF8 + b"a\r\n", ["\ufeffa\r\n"]),
        ([], b"\xff\xfea\0", [{"base64": "//5hAA=="}]),
    ],
)
def test_text_is_decoded_and_other_bodies_stay(
    shell: Shell, options: list[str], given: bytes, bodies: list[object]
) -> None:
    (shell.folder / "input").write_bytes(given)
    ran = shell.run("jobs", "put", "t", *options, "-o", "name", stdin=given)
    assert bodies_of(shell, ran) == bodies


@pytest.mark.parametrize(
    ("line", "given"),
    [
        ("batch -", BOM_UTF8 + PUT),
        ("batch -", PUT.replace(b'"a"', '"\u2028"'.encode())),
        ("tasks put p --file -", BOM_UTF8 + b'[{"id": "a"}]\r\n'),
    ],
)
def test_commands_in_a_file_are_text(shell: Shell, line: str, given: bytes) -> None:
    assert shell.run(*line.split(), stdin=given).code == 0


@pytest.mark.parametrize(
    "line", ["jobs put t --lines", "jobs put t --json", "batch -", "tasks put p --file -"]
)
def test_another_encoding_is_named(shell: Shell, line: str) -> None:
    ran = shell.run(*line.split(), stdin='[{"id": "a"}]'.encode("utf-16"))
    assert "is not UTF-8 text (line 1)" in refusal_of(ran)


@pytest.mark.parametrize(
    "line", ["jobs put t --file huge", "batch huge", "tasks put p --file huge"]
)
def test_a_huge_file_is_refused(shell: Shell, line: str) -> None:
    with (shell.folder / "huge").open("wb") as file:
        file.truncate(17 << 20)
    assert "huge is larger than" in refusal_of(shell.run(*line.split()))


def test_invalid_json_names_its_line(shell):
    ran = shell.run("jobs", "put", "t", "--lines", "--json", stdin=b"1\n\n2\n")
    assert "body 2: invalid JSON" in refusal_of(ran)


def test_a_huge_line_is_refused_before_any_job_is_put(shell: Shell) -> None:
    ran = shell.run("jobs", "put", "t", "--lines", stdin=b"a\n" * 200 + bytes(2 << 20))
    assert "line 201 is larger than" in refusal_of(ran)


def test_a_lack_of_memory_is_one_line(offline: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    """An import has no limit, and reads its whole file."""

    def read(_: Path) -> bytes:
        raise MemoryError

    (offline.folder / "huge").touch()
    monkeypatch.setattr(commands, "_read", read)
    ran = offline.run("import", "goyaad", "huge")
    assert (ran.code, ran.err.count("\n"), "out of memory" in ran.err) == (1, 1, True)


@pytest.mark.parametrize("line", ["batch -", "tasks put p --file -", "jobs put t --json"])
def test_deep_json_is_refused(shell: Shell, line: str) -> None:
    ran = shell.run(*line.split(), stdin=f'{{"a": {DEEP}'.encode())
    assert "nested too deeply" in refusal_of(ran)


def test_a_deep_value_of_a_session_is_refused(shell: Shell) -> None:
    assert "nested too deeply" in refusal_of(shell.run("sessions", "open", "--meta", f"a={DEEP}"))


@pytest.mark.parametrize(
    "line",
    [
        "jobs put NAME body",
        "jobs put t body --job-key NAME",
        "locks list --prefix NAME",
        "sessions open --meta a=NAME",
        "lock NAME -- true",
        "claim gpus --label os=NAME -- true",
        "provide gpus NAME=data",
        "jobs work NAME -- true",
        "--endpoints NAME status",
    ],
)
def test_a_name_must_be_utf_8(offline: Shell, line: str) -> None:
    ran = offline.run(*line.replace("NAME", LATIN).split())
    assert r'caf\xe9" is not UTF-8 text' in refusal_of(ran)


def test_a_body_need_not_be_utf_8(shell: Shell) -> None:
    ran = shell.run("jobs", "put", "t", LATIN, "-o", "name")
    assert bodies_of(shell, ran) == [{"base64": "Y2Fm6Q=="}]


@pytest.mark.parametrize("value", ["a\nb", "a\r"])
@pytest.mark.parametrize("line", ["jobs put t a --key", "rooms status sale --pass"])
def test_a_header_has_no_line_break(shell: Shell, line: str, value: str) -> None:
    ran = shell.run(*line.split(), value, "--timeout", "1s")
    assert f"'{line.rsplit(maxsplit=1)[-1]}': has a line break" in refusal_of(ran)


@pytest.mark.parametrize(
    ("content", "problem"),
    [(b"hidden\nhidden", "has a line break"), ("hidden".encode("utf-16"), "is not UTF-8 text")],
)
def test_a_token_that_cannot_be_sent_is_refused(shell: Shell, content: bytes, problem: str) -> None:
    (shell.folder / "token").write_bytes(content)
    shell.variables["COTERIE_ACCESS_TOKEN_FILE"] = "token"
    ran = shell.run("jobs", "put", "t", "a", "--timeout", "1s")
    assert problem in refusal_of(ran) and "hidden" not in ran.err


def test_a_write_without_its_token_file_is_not_sent(shell):
    shell.variables["COTERIE_ACCESS_TOKEN_FILE"] = "missing"
    ran = shell.run("jobs", "put", "t", "a", "--timeout", "1s")
    assert "missing: no such file" in ran.err and "may have taken effect" not in ran.err


def test_a_variable_must_be_utf_8(offline: Shell) -> None:
    offline.variables["COTERIE_SESSION"] = LATIN
    assert "is not UTF-8 text" in refusal_of(offline.run("locks", "acquire", "a"))


@pytest.mark.long
async def test_a_program_may_have_any_name(shell: Shell) -> None:
    """Its name is also sent to the cluster, in the `meta` of the session."""
    environ = clean_environ(COTERIE_ENDPOINTS=shell.endpoint)
    code, _, err = await finish("lock", "a", "--", f"./{LATIN}", environ=environ)
    assert (code, "command not found" in err) == (127, True), err
