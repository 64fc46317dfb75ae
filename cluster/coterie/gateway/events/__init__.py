"""Deliver the events of the state machine to watchers."""
