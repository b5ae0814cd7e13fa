"""The lane that runs the follower of a cluster with `spec.follow`, and promotes the cluster."""
