"""The Lock and Election services, and their queues."""
