"""go-session-lock's database functions for PostgreSQL drivers.

This is not a database: it supports only the statements that programs with go-session-lock send.

    front.py       the front
    connection.py  one connection
    statements.py  preparing and running statements
    functions.py   functions that can be called
    sessionlock.py those of go-session-lock, as commands on sessions and tasks
    errors.py      errors with their SQLSTATE
    sql.py         SQL parser
    values.py      types, and their text and binary formats
    wire.py        messages of the protocol 3.0

Sources: PostgreSQL documentation, chapters "Frontend/Backend Protocol" and "PostgreSQL Error Codes".
"""
