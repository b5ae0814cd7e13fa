"""Counts the load of clients, and shares a member among them.  These modules read no clock."""
