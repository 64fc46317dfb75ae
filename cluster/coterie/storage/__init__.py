"""The data folder: journal, snapshots, backups and identity. No other package of a node writes to disk."""
