"""Simulated failures in the responses of a node.

The faults are added to the routes of the gateway.

A simulated failure is a normal HTTP response with a problem document, so it reaches all programs:
clients of the fixture, other clients, and plain HTTP.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace
from typing import ParamSpec, TypeVar

from coterie.api.problems import KINDS
from coterie.gateway.operations.route import Read, Route, Write
from coterie.gateway.replies.base import Problem, Response
from coterie.machine.machine import Machine

P = ParamSpec("P")
T = TypeVar("T")


@dataclass(slots=True)
class _Fault:
    """`code` is the problem to respond with; None: the response is lost after the command was
    applied.
    """

    code: str | None
    on: str
    times: int


class Faults:
    """The simulated failures, in order. Used in the node's thread."""

    def __init__(self) -> None:
        self._faults: list[_Fault] = []
        # All calls that can fail, by method and path; the value is True for commands.
        self._calls: dict[str, bool] = {}

    def fail(self, code: str, *, on: str, times: int) -> None:
        """Respond to requests with a problem, without executing them.

        Raises:
            ValueError: the code or the call is unknown.
        """
        if code not in KINDS:
            raise ValueError(f'unknown problem code "{code}"; use one of {", ".join(KINDS)}')
        self._add(code, on, times, self._calls)

    def lose(self, *, on: str, times: int) -> None:
        """Execute commands, and respond that the outcome is unknown.

        Raises:
            ValueError: there is no such command.
        """
        self._add(None, on, times, [call for call, is_command in self._calls.items() if is_command])

    def _add(self, code: str | None, on: str, times: int, calls: Collection[str]) -> None:
        if times < 1:
            raise ValueError(f"times: {times} is not a number of requests; use 1 or more")
        if not any(on in call for call in calls):
            near = ", ".join(difflib.get_close_matches(on, calls, n=3, cutoff=0))
            raise ValueError(f'on: no call contains "{on}"; similar calls are {near}')
        self._faults.append(_Fault(code, on, times))

    def clear(self) -> None:
        """Remove the remaining failures."""
        self._faults.clear()

    def around(self, routes: Iterable[Route]) -> list[Route]:
        """Return the routes with the simulated failures."""
        return [self._around(route) for route in routes]

    def _around(self, route: Route) -> Route:
        call = f"{route.method} {route.path}"
        if isinstance(route, Write):
            self._calls[call] = True
            command = self._failing(call, route.command)
            return replace(route, command=command, sign_pass=self._losing(call, route.sign_pass))
        if isinstance(route, Read):
            self._calls[call] = False
            return replace(route, view=self._failing(call, route.view))
        return route

    def _failing(self, call: str, inner: Callable[P, T]) -> Callable[P, T]:
        def outer(*args: P.args, **kwargs: P.kwargs) -> T:
            fault = self._take(call, is_loss=False)
            if fault is not None and fault.code is not None:
                raise Problem(fault.code, "the test simulated this failure")
            return inner(*args, **kwargs)

        return outer

    def _losing(
        self, call: str, inner: Callable[[Response, Machine], Response] | None
    ) -> Callable[[Response, Machine], Response]:
        def issue(response: Response, machine: Machine) -> Response:
            if self._take(call, is_loss=True) is not None:
                detail = "the test lost this response; the request may have been executed"
                raise Problem("timeout", detail)
            return response if inner is None else inner(response, machine)

        return issue

    def _take(self, call: str, *, is_loss: bool) -> _Fault | None:
        """Return and use up the first failure for this request."""
        for fault in self._faults:
            if (fault.code is None) is is_loss and fault.on in call:
                fault.times -= 1
                if fault.times <= 0:
                    self._faults.remove(fault)
                return fault
        return None
