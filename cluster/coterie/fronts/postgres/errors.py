"""Errors of SQL functions and statements."""

from __future__ import annotations


class SqlError(Exception):
    """An error with its SQLSTATE and an optional hint."""

    def __init__(self, code: str, text: str, hint: str = ""):
        super().__init__(text)
        self.code = code
        self.hint = hint
