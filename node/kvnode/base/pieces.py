"""Collects data that arrives in pieces, to join the pieces only once."""

from collections.abc import MutableSequence
from typing import Final

__all__ = ["add_piece"]

_SMALL_BYTES: Final = 4096


def add_piece(pieces: MutableSequence[bytes], piece: bytes) -> None:
    """Append a piece to a list, which must not be empty.

    Small pieces are joined at once: each object needs extra memory, and a sender may send single bytes.
    """
    if len(pieces[-1]) < _SMALL_BYTES:
        pieces[-1] += piece
    else:
        pieces.append(piece)
