"""Runs programs written for etcd on three members while the leader is killed."""
