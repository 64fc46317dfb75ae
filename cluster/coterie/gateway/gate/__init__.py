"""The gate of a waiting room: `keeper.py` decides about a visitor, and `page.py` makes the response."""
