"""The routes of the HTTP API, one module per primitive or topic."""
