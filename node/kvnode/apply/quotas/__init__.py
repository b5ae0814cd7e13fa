"""Quotas for prefixes: their rules, their usage, and which writes they refuse."""
