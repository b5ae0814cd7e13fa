"""Authenticates callers, and checks the permissions of their open streams again when roles change."""
