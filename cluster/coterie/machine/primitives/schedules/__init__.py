"""Schedules: `schedules.py` executes commands, `slots.py` has their times, `runs.py` their jobs."""
