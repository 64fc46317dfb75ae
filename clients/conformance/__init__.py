"""The conformance suite for client libraries; see README.md."""
