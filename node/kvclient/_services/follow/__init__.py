"""Asks a cluster that follows another store for its status, and tells it to switch."""
