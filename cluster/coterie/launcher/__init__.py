"""A cluster on this machine, and child processes that end with their parent."""
