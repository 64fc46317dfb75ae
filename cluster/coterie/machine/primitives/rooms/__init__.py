"""Waiting rooms: `rooms.py` executes the commands, the other modules contain its data structures."""
