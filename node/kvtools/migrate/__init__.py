"""Lets a cluster follow a running etcd or kvcluster, its source, and take over from it.

`follower` is the process that connects the two.
"""
