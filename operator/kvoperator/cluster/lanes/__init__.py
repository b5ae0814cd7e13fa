"""A lane is one area of work on a cluster, such as backups. It doesn't wait for the other lanes.

Each has a folder here, and an entry in `table`. The serial lane, which changes members, pods and volumes, is
in `cluster.plan` instead.
"""
