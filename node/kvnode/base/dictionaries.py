"""A dictionary keeps its size when items are removed.  This module frees that memory."""

import sys
from typing import Final, TypeVar

__all__ = ["shrink_if_sparse"]

KeyT = TypeVar("KeyT")
ValueT = TypeVar("ValueT")

#: Above this many bytes per item, a dictionary is sparse.  Right after a resize, it takes up to 120.
_SPARSE_BYTES: Final = 200
_SMALL_BYTES: Final = 2**16


def shrink_if_sparse(items: dict[KeyT, ValueT]) -> dict[KeyT, ValueT]:
    """Return a smaller copy if most slots are unused, or else the dictionary itself."""
    is_sparse = sys.getsizeof(items) > _SMALL_BYTES + _SPARSE_BYTES * len(items)
    return dict(items) if is_sparse else items
