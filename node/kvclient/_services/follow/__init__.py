"""Reads the status of a standby cluster, and tells it to take over from the source that it copies."""
