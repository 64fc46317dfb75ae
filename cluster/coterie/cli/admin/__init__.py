"""Commands that run, inspect and maintain a cluster."""
