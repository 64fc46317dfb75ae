"""Connections of clients: the HTTP server, its limits, TLS and WebSocket.

Nothing here depends on the cluster.
"""
