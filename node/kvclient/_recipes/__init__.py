"""Recipes built on etcd's API: locks, elections, views, registrations and updates."""
