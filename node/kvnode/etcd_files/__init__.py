"""Reads and writes etcd's snapshot files, which are bbolt databases followed by their SHA-256."""
