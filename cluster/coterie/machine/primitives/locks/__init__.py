"""Locks: exclusive or shared, one at a time or several in one step."""
