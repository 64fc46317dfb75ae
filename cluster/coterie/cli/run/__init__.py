"""Commands that run a user's program while they hold a lock, a job or a task."""
