"""Raft, on PySyncObj.

This package does not interpret commands; that is the task of the state machine.
"""
