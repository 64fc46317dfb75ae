"""Call a user's functions for jobs, tasks and leaderships until they are stopped."""
