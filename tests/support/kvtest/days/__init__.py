"""Ordinary and bad days, as etcd's Go client sees them: `make bench NAME=sick` and `NAME=failover`."""
