"""`python -m jepsen.zoo.serve --plant NAME -- serve --config FILE`: a node of Coterie with a
planted bug.

It applies the patches, then calls the normal entry point with the arguments after `--`. It requires
COTERIE_ZOO=1, so that such a node is never started by mistake.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import Final

from coterie import cli
from jepsen.system import System
from jepsen.zoo.bug import planted
from jepsen.zoo.registry import ZOO

PERMIT: Final = "COTERIE_ZOO"
_USAGE_ERROR: Final = 2


def system_of(name: str) -> System:
    """Return the program for nodes with this bug.

    Raises:
        KeyError: the bug is unknown.
    """
    if name not in ZOO:
        raise KeyError(f'plant "{name}"')
    return System(
        name=name,
        arguments=("-P", "-m", "jepsen.zoo.serve", "--plant", name, "--", "serve"),
        environ=((PERMIT, "1"),),
        options=f"--plant {name}",
    )


def main(arguments: Sequence[str]) -> int:
    """Plant the bug, and run the node until it ends.

    Returns:
        an exit code if the node was not started.
    """
    if os.environ.get(PERMIT) != "1":
        print(f"this node has a planted bug; it requires {PERMIT}=1", file=sys.stderr)
        return _USAGE_ERROR
    if (
        len(arguments) < 3
        or arguments[0] != "--plant"
        or arguments[2] != "--"
        or arguments[1] not in ZOO
    ):
        print(
            "use --plant NAME -- serve …; python -m jepsen.zoo --list shows the names",
            file=sys.stderr,
        )
        return _USAGE_ERROR
    with planted(ZOO[arguments[1]]):
        cli.main(args=list(arguments[3:]), prog_name="coterie")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
