"""Clusters on a network with real delay, loss and queues, for ``make bench NAME=networks``."""
