"""Keeps the programs of released versions working.  New code uses nothing of it."""
