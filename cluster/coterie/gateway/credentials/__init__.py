"""Credentials: access tokens, JWTs, and the passes of waiting rooms."""
