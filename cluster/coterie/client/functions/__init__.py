"""Functions as jobs: `App`, a thin layer over tubes, the worker and schedules."""
