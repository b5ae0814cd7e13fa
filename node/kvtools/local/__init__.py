"""Real members on this machine, for tests, demos and development."""

from kvtools.local.cluster import LocalCluster
from kvtools.local.member import Member

__all__ = ["LocalCluster", "Member"]
