"""The lane that sets the quotas of a KVCluster and its KVUsers."""
