"""Computes the KVCluster's status for each reconcile pass."""
