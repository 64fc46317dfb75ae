"""Bodies, results, data, meta and labels: commands show them, but do not interpret them."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from coterie import Client
from coterie.api.sessions import id_of
from coterie.client.rpc import operations
from coterie.client.rpc.blocking import BlockingClient
from tests.cli.machine import Shell

# Clears the screen, starts a forged line, and clears the screen with a C1 character.
HOSTILE = "\x1b[2J\nforged\x9b2J"
TIME = {"sent_at_ms": 10**18}

READS = [
    "jobs show 1",
    "jobs show 2",
    "jobs list mail",
    "jobs reserve mail",
    "schedules show nightly",
    "tasks task pool one",
    "tasks show pool",
    "resources show phones",
    "resources ticket phones pixel",
    "sessions show $SESSION",
    "sessions list",
]


def shown(shell: Shell, *words: str) -> str:
    """Return the output of a command. For a pipe, click would remove some escape sequences."""
    ran = shell.run(*words, terminal=True)
    assert ran.code == 0, ran.err
    return ran.out


def store_everywhere(shell: Shell, value: Any) -> str:
    """Store a JSON value in each kind of object, and return the id of the session.

    Job 1 has it as its result, and job 2 as its body.
    """
    with Client(shell.endpoint) as client:
        tube = client.tube("mail")
        tube.put("done", keep="1h")
        tube.reserve()[0].done(value)
        tube.put(value)
        client.schedule("nightly").set(every="1d", tube="cron", body=value)
        client.pool("pool").put([{"id": "one", "data": value}])
        client.resource("phones").add("pixel", value)
    opening = operations.open_session(ttl="1m", meta={"it": value})
    return id_of(BlockingClient([f"http://{shell.endpoint}"]).send(opening).session)


@pytest.mark.long
@pytest.mark.parametrize("output", ["table", "json", "yaml", None])
@pytest.mark.parametrize(
    "value", [{HOSTILE: HOSTILE}, [{HOSTILE: 1}], [{"a": 1}, 2], TIME, [TIME]], ids=ascii
)
def test_no_value_crashes_a_command_or_controls_the_terminal(
    shell: Shell, value: object, output: str | None
) -> None:
    session = store_everywhere(shell, value)
    for line in READS:
        words = line.replace("$SESSION", session).split()
        text = shown(shell, *words, *(("-o", output) if output else ()))
        assert not re.search("[\x1b\x9b]|^forged", text, re.MULTILINE), line


@pytest.mark.parametrize(
    ("value", "member", "text"),
    [
        ([{"a": 1}, 2], "", '[{"a": 1}, 2]'),
        (["a,b", "c"], "", '["a,b", "c"]'),
        (True, "", "true"),
        ({}, "", "{}"),
        ({"to": None}, ".to", "null"),
        ({"wait_ms": 5_000}, ".wait_ms", "5000"),
        ({"file": {"base64": "aGk="}}, ".file.base64", "aGk="),
        ({"a\tb": "c\n"}, ".a\\tb", "c\\n"),
        (b"\xff", "", "base64:/w=="),
    ],
    ids=ascii,
)
def test_values_are_shown_as_they_are(shell: Shell, value: Any, member: str, text: str) -> None:
    with Client(shell.endpoint) as client:
        client.tube("mail").put(value, keep="1h")
        client.tube("mail").reserve()[0].done(value)
    lines = shown(shell, "jobs", "show", "1").splitlines()
    table = shown(shell, "jobs", "show", "1", "-o", "table").splitlines()
    for field in "body", "result":
        assert f"{field}{member}\t{text}" in lines
        assert [f"{field}{member}:", text] in [line.split(maxsplit=1) for line in table]


def test_a_column_has_json(shell: Shell) -> None:
    shown(shell, "jobs", "put", "mail", "--json", '["a,b", true]')
    for words in ("list", "mail"), ("list", "mail", "-o", "table"), ("reserve", "mail"):
        assert '["a,b", true]' in shown(shell, "jobs", *words)


def test_json_with_control_characters_keeps_its_value(shell: Shell) -> None:
    shown(shell, "jobs", "put", "mail", HOSTILE)
    assert json.loads(shown(shell, "jobs", "show", "1", "-o", "json"))["body"] == HOSTILE


@pytest.mark.parametrize("name", ["wait_ms", "base64", "session"])
def test_a_label_can_have_any_name(shell: Shell, name: str) -> None:
    shown(shell, "resources", "issue", "phones", "pixel", "--permanent", "--label", f"{name}=aGk=")
    text = shown(shell, "resources", "claim", "phones", "--ttl", "1m", "-o", "json")
    assert json.loads(text)["labels"] == {name: "aGk="}
    assert f"\tlabels.{name}=aGk=" in shown(shell, "resources", "show", "phones")
