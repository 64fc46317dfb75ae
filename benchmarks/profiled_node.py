"""Run a node that can be profiled: `python -m benchmarks.profiled_node OUTPUT serve …`.

SIGRTMIN starts cProfile, and SIGRTMAX stops it and writes the profile.
"""

from __future__ import annotations

import cProfile
import signal
import sys

from coterie.cli import main

if __name__ == "__main__":
    output, profile = sys.argv.pop(1), cProfile.Profile(builtins=False)
    signal.signal(signal.SIGRTMIN, lambda *_: profile.enable())
    signal.signal(signal.SIGRTMAX, lambda *_: profile.dump_stats(output))
    main()
