"""The HTTP API.

It converts requests to commands, and outcomes to responses. It has no replicated state: a request may
therefore go to any node.

A request passes `web.py` or `channel/`, becomes an exchange (`exchange/`), and is handled as its entry in `routes/`
declares. An import contract in `pyproject.toml` lists all layers.
"""
