"""Measures each client's load, and shares a member's capacity fairly.  These modules read no clock."""
