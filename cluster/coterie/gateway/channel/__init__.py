"""The channel: many operations of the HTTP API on one WebSocket, and pushes."""
