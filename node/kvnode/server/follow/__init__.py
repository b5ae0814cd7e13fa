"""Serves clients while this cluster replicates a source cluster: forwards calls, and tracks the lag."""
