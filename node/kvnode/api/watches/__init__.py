"""Helpers for watching keys, shared by the Watch, Lock and Election services."""
