"""Lets a cluster follow a running etcd or kvcluster, its source, and take over from it.

Start with `follower`, the process that connects the two.  It also explains the terms.
"""
