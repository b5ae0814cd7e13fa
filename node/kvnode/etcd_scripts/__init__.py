"""Supports start scripts and backup jobs that were written for etcd."""
