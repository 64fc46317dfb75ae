"""Requests for which their log entry had no steps left. Each is executed as if it were in a later entry."""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable

from coterie.machine.kernel.budget import Budget
from coterie.machine.kernel.entry import LogRequest, Origin


class Backlog(OrderedDict[str, deque[tuple[Origin, LogRequest]]]):
    """Lines of requests in the order of the log, by principal or by object. The first line has the next turn."""

    def add(self, line: str, origin: Origin, request: LogRequest) -> None:
        """Add a request after the others of a line."""
        if line not in self:
            self[line] = deque()
        self[line].append((origin, request))

    def serve(self, budget: Budget, execute: Callable[[Origin, LogRequest], bool]) -> None:
        """Execute requests while steps are left. The line that uses the last one moves to the end.

        Args:
            execute: returns False if it has used the steps for work that must precede the request.
        """
        while self and budget.left > 0:
            name, line = self.popitem(last=False)
            while line and budget.left > 0:
                if execute(*line[0]):
                    line.popleft()
            if line:
                self[name] = line
