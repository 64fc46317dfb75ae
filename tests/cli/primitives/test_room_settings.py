"""`coterie rooms set`, `pause` and `resume`."""

from __future__ import annotations

import json

from tests.cli.machine import Shell


def test_settings_that_are_left_out_stay(shell: Shell) -> None:
    """A new rate must not shorten the time of the admitted visitors."""
    shell.line("coterie rooms set sale --window-size 1 --window-interval 1s --active-windows 600")
    shell.line("coterie rooms pause sale")
    shell.line("coterie rooms set sale --window-size 50 --window-interval 1s")
    room = json.loads(shell.line("coterie rooms show sale -o json").out)
    assert (room["window_size"], room["active_windows"], room["paused"]) == (50, 600, True)
    assert shell.line("coterie rooms pause other").code == 3
