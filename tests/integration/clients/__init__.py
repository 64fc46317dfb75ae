"""Run the conformance suite with each client library."""
