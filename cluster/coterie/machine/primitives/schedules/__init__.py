"""Schedules: `schedules.py` executes commands, `due_times.py` has their timers, and `runs.py` their jobs."""
