"""The program `coterie`, and `python -m coterie`."""

import os
import signal
import sys


def main() -> None:
    """Run the command line."""
    if "serve" in sys.argv[1:2]:
        # The imports take most of a second. Log rotation and closed terminals send SIGHUP, and process 1 of
        # a container would ignore SIGTERM without a handler.
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        # Not `sys.exit`: Python drops exceptions in finalizers, and while it compiles a module.
        signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    from coterie import cli  # noqa: PLC0415 - see above

    cli.main(prog_name="coterie")


if __name__ == "__main__":
    main()
