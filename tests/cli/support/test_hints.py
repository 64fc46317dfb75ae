"""Each interface gives advice in its own terms, and the advice works."""

from __future__ import annotations

import inspect
import re

import pytest

from coterie import Client
from coterie.api.contract import OPERATIONS, OUTCOMES
from coterie.api.hints import HINTS, hint_of
from coterie.api.problems import KINDS
from coterie.api.schema.base import Refusal
from coterie.cli.support import exits
from coterie.client.rpc.retry import error_of
from coterie.errors import BatchRefused, SemaphoreNotFound
from coterie.gateway.replies import REASONS
from coterie.gateway.replies.base import Problem
from tests.cli.machine import Shell

HTTP = re.compile(r"\b(GET|PUT|POST|DELETE)\b|/v1|\?\w+=|Authorization")


def members_of(code: str) -> dict[str, str]:
    return dict.fromkeys(REASONS[code].__struct_fields__ if code in REASONS else (), "a b/c")


def test_no_refusal_names_a_request_in_its_detail() -> None:
    """All clients show the detail. Put the request into `api/hints.py`."""
    refusals = [each for each in OUTCOMES if issubclass(each, Refusal)]
    assert [each for each in refusals if HTTP.search(inspect.getsource(each.detail))] == []


def test_only_http_clients_see_requests() -> None:
    assert HINTS.keys() <= KINDS.keys()
    for code, kind in KINDS.items():
        document = Problem(code, "detail", members_of(code)).document()
        error = error_of(kind.status, document, "")
        printed = "".join(exits.describe(error, form, command="x") for form in (None, "json"))
        assert ("hint" in document) == (code in HINTS)
        assert not HTTP.search(f"{error} {printed}")
        assert "client." not in printed
        assert "$" not in f"{document} {error} {printed}"


@pytest.mark.parametrize("code", [code for code, hint in HINTS.items() if "/v1" in hint.http])
def test_the_calls_work(shell: Shell, code: str) -> None:
    members = members_of(code)
    request = hint_of("http", code, members).partition("?")[0]
    assert any(re.fullmatch(re.sub(r"{\w+}", "[^/ ]+", each.call), request) for each in OPERATIONS)
    with Client(shell.endpoint) as client:
        client.fifo("a b/c").create()
        assert shell.line(hint_of("cli", code, members)).code == 0
        client.fifo("a b/c").create()
        eval(hint_of("python", code, members) or "None")


def test_a_missing_semaphore(shell: Shell) -> None:
    call = re.escape("client.semaphore('gpus').set_limit(3)")
    with Client(shell.endpoint) as client:
        with pytest.raises(SemaphoreNotFound, match=call):
            client.semaphore("gpus").acquire()
        acquire = {
            "call": "POST /v1/semaphores/gpus/acquire",
            "session": client.open_session(ttl_ms=60_000).session,
        }
        with pytest.raises(BatchRefused, match=call):
            client.batch([acquire], atomic=True)
    assert "coterie semaphores set gpus --limit 3" in shell.run("semaphores", "show", "gpus").err


def test_status_says_how_to_start_a_cluster(shell: Shell) -> None:
    assert "coterie dev" in shell.run("status", "--endpoints", "127.0.0.1:1").err
