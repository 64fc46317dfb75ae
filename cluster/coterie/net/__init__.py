"""Connections: the HTTP server, its limits, TLS, WebSocket and DNS.

Nothing here depends on the cluster.
"""
