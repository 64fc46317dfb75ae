"""The rate of a tube: a sliding window over its recent reservations, in cluster time.

`Tube.starts` has a pair for each step of the period: the time of its last reservation, and their number.
All of them count until a period after the last one, so no period ever has more than the limit.
"""

from __future__ import annotations

from coterie.api import limits
from coterie.api.jobs import Rate
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import TUBE_RATE
from coterie.machine.primitives.jobs.tubes import RateTimer, Tube


def count(core: Core, tube: Tube) -> None:
    """Count a reservation in a tube that has a rate."""
    rate = tube.settings.rate
    assert rate is not None
    now_ms, per_ms, steps = core.now_ms, rate.per_ms, limits.RATE_STEPS
    starts = [start for start in tube.starts if start[0] + per_ms > now_ms]
    number = 1
    # After a change of the period, there may be more steps.
    if starts and (len(starts) > steps or _step_of(starts[-1][0], rate) == _step_of(now_ms, rate)):
        number += starts.pop()[1]
    tube.starts = (*starts, (now_ms, number))
    throttle(core, tube)


def uncount(core: Core, tube: Tube, since_ms: int) -> None:
    """Stop counting the reservation of this time, unless its period is over. The tube has a rate."""
    rate, starts = tube.settings.rate, tube.starts
    assert rate is not None
    core.budget.spend(1 + len(starts) // 2)
    for index, (at_ms, number) in enumerate(starts):
        if at_ms >= since_ms and _step_of(at_ms, rate) == _step_of(since_ms, rate):
            others = ((at_ms, number - 1),) if number > 1 else ()
            tube.starts = (*starts[:index], *others, *starts[index + 1 :])
            throttle(core, tube)
            return


def _step_of(at_ms: int, rate: Rate) -> int:
    return at_ms * limits.RATE_STEPS // rate.per_ms


def throttle(core: Core, tube: Tube) -> None:
    """Set the timer of a tube if it has used up its rate, and remove it otherwise."""
    if tube.throttle is not None:
        core.deadlines.disarm(tube.throttle)
        tube.throttle = None
    if (rate := tube.settings.rate) is None:
        return
    left, per_ms = rate.limit, rate.per_ms
    for at_ms, number in reversed(tube.starts):
        left -= number
        if left <= 0:
            if at_ms + per_ms > core.now_ms:
                arm(core, tube, at_ms + per_ms)
            return


def arm(core: Core, tube: Tube, until_ms: int) -> None:
    """Stop the reservations of a tube until this time."""
    tube.throttle = RateTimer(tube, until_ms)
    core.deadlines.arm(TUBE_RATE, tube.number, tube.throttle)
