"""Moves between clusters under the load of `make chaos`: ``make moves``."""
