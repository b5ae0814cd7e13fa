"""Moves between clusters under the load of `make hunt NAME=chaos`: ``make hunt NAME=moves``."""
