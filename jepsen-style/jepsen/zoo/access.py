"""Planted bugs in access control: tests of the gateway must fail."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

from coterie.api.batch import Batch
from coterie.gateway.auth import access
from coterie.gateway.credentials.principals import Principal
from coterie.gateway.exchange import base
from jepsen.zoo.bug import Plant, replaced

_TESTS = "tests/gateway/auth/test_access.py"


def _route_without_check() -> AbstractContextManager[Any]:
    check = access.check

    def changed(machine: Any, route: Any, request: Any, command: Any) -> Any:
        if route.path == "/v1/locks/{name}/release":
            return request, []
        return check(machine, route, request, command)

    return replaced(base, check=changed)


def _only_the_first_of_a_batch() -> AbstractContextManager[Any]:
    check_command = access.check_command

    def changed(machine: Any, command: Any, principal: Any) -> Any:
        first = command.commands[0] if isinstance(command, Batch) else command
        return check_command(machine, first, principal)

    return replaced(access, check_command=changed)


def _all_events() -> AbstractContextManager[Any]:
    return replaced(Principal, may_see=lambda self, event: True)


PLANTS = (
    Plant(
        "access-route",
        "any client may release locks",
        "access control",
        _route_without_check,
        tested=_TESTS,
    ),
    Plant(
        "access-batch",
        "only the first command of a batch is checked",
        "access control",
        _only_the_first_of_a_batch,
        tested=_TESTS,
    ),
    Plant(
        "access-watch",
        "a watch shows the names of all objects",
        "access control",
        _all_events,
        tested=_TESTS,
    ),
)
