"""Run the conformance suite: `python clients/conformance --help`."""

import sys
from pathlib import Path

# Python has added this folder to the path. The package is found in its parent.
sys.path[0] = str(Path(__file__).parents[1])

if __name__ == "__main__":
    from conformance.cli import main

    sys.exit(main())
