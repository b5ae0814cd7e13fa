"""The entries of a KVUser's Secret that the operator writes for this client.  They also work as variables."""

from typing import Final

__all__ = ["PREFIX_ENTRY", "RECEIPTS_ENTRY"]

#: The prefix for ``from_env(prefix=True)``.
PREFIX_ENTRY: Final = "KVCLUSTER_PREFIX"
#: The prefix in which ``update`` keeps its receipts.  If it is unset, a client without a prefix writes none
#: among a user's keys, because programs that list those keys don't expect receipts.
RECEIPTS_ENTRY: Final = "KVCLUSTER_RECEIPTS_UNDER"
