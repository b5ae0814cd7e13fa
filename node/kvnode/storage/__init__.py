"""Durable storage: the engines, the Raft log, the data directory, snapshots.

``engine`` defines the interfaces for the layers above.  Only ``leveldb.binding`` imports plyvel,
so it is not imported here.
"""
