"""The kind KVUser: a user of a cluster, its role, and a Secret with all that an application needs."""
