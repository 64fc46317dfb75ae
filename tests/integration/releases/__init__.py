"""The promises to the users of earlier releases: their data opens, and their programs keep working."""
