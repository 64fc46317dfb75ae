"""Authorization: the rights that requests, waits and workers need, and the audit log."""
