"""Tasks: `tasks.py` executes commands, `store.py` and `states.py` change the state."""
