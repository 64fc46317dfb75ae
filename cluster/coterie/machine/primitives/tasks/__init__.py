"""Tasks: `tasks.py` executes commands, `runs.py` and `slots.py` change runs and schedules."""
