"""Reads a store's snapshot and its stream of changes, for backups and for migrations."""
