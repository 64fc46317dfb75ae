"""Jobs: `jobs.py` executes commands, `store.py` has the state, `tubes.py` its data structures."""
