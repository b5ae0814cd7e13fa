"""The client and the tools have the same fixtures."""

from kvtest.client_fixtures import client, kvctl, single, space, trio

__all__ = ["client", "kvctl", "single", "space", "trio"]
