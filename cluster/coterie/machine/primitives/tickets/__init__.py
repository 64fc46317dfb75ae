"""Tickets: `tickets.py` executes the commands, `resources.py` contains its data structures."""
