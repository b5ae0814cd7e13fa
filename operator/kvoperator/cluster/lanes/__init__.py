"""Each lane has a folder here, and an entry in `table`. The serial lane is in `cluster.plan` instead."""
