"""Tasks: `tasks.py` executes commands, `store.py`, `runs.py` and `slots.py` change the state."""
