"""`python -m jepsen.drills`. The process of each drill imports `command`, which it could not do with this module."""

import sys

from jepsen.drills.command import main

sys.exit(main())
