"""The key prefixes of receipts, so that live views of a prefix, and exports, can leave them out.

A receipt is an idempotency key that ``update`` writes with its transaction.  If the response is lost, the
receipt shows whether the transaction was applied.
"""

from typing import Final

__all__ = ["NESTED_RECEIPTS", "RECEIPTS", "is_hidden_receipt"]

RECEIPTS: Final = "kvclient-receipts/"
#: Appended to the prefix of a user that may write nowhere else.  The tilde sorts after the user's own keys.
NESTED_RECEIPTS: Final = "~" + RECEIPTS

_TOP, _NESTED = RECEIPTS.encode(), NESTED_RECEIPTS.encode()


def is_hidden_receipt(key: bytes, prefix: bytes) -> bool:
    """Whether ``key`` is a receipt to hide.  A ``prefix`` that names the receipts' folder hides nothing."""
    return (key.startswith(_TOP) or _NESTED in key) and _TOP[:-1] not in prefix
