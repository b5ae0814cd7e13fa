"""Where updates keep their receipts, for the code that leaves them out."""

from typing import Final

__all__ = ["NESTED_RECEIPTS", "RECEIPTS", "is_hidden_receipt"]

RECEIPTS: Final = "kvclient-receipts/"
#: Follows the prefix of a user that may write nowhere else.  The tilde sorts it after the user's own keys.
NESTED_RECEIPTS: Final = "~" + RECEIPTS

_TOP, _NESTED = RECEIPTS.encode(), NESTED_RECEIPTS.encode()


def is_hidden_receipt(key: bytes, prefix: bytes) -> bool:
    """Whether ``key`` is a receipt that the reader of ``prefix`` has not asked for by name."""
    return (key.startswith(_TOP) or _NESTED in key) and _TOP[:-1] not in prefix
