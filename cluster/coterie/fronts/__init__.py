"""Servers for unchanged clients of other systems, with their protocols, texts, units and defaults.

A front translates requests to commands of Coterie's primitives. It has no state that another node
would need. There is one module or package for each system; its docstring names the version that it
imitates. `registry.py` lists them. They share `front.py` (the base class), `node_client.py` (sending
commands), `sessions.py` (sessions of connections), `tcp.py` (connections), and `gohttp/` (the
behaviour of Go's HTTP servers).

`gate/` imitates no system. It is a front because it needs its own port: its clients are the visitors of a site.
"""
