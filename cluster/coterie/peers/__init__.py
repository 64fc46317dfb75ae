"""Authenticated connections between the nodes."""
