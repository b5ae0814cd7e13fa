"""Counts who holds memory, and has the two rules for a shortage.

An owner is a path from the general to the particular, such as a client and one of its connections.

1. The last of the room goes only to owners that hold little of it: ``is_light``.
2. If there is none, the heaviest owner gives way: ``heaviest``.
"""

from typing import Any, Final, TypeAlias

__all__ = ["LIGHT_PARTS", "Ledger", "Owner"]

Owner: TypeAlias = tuple[Any, ...]

#: A light owner holds at most one of this many parts of the room that is left.
LIGHT_PARTS: Final = 8
#: Whoever asks for memory counts this many times, or two heavy owners would take it from each other forever.
_ASKER_WEIGHT: Final = 2


class Ledger:
    """Bytes by owner.  The beginning of a path holds the sum of all that is below it."""

    def __init__(self) -> None:
        self.total_bytes = 0
        self._below: dict[Owner, dict[Any, int]] = {}

    def of(self, owner: Owner) -> int:
        sizes = self._below.get(owner[:-1])
        return 0 if sizes is None else sizes.get(owner[-1], 0)

    def add(self, owner: Owner, change_bytes: int) -> None:
        """A negative number releases memory.  Owners that hold nothing are forgotten."""
        self.total_bytes += change_bytes
        for depth, name in enumerate(owner):
            sizes = self._below.setdefault(owner[:depth], {})
            sizes[name] = sizes.get(name, 0) + change_bytes
            if not sizes[name]:
                del sizes[name]
            if not sizes:
                del self._below[owner[:depth]]

    def is_light(self, owner: Owner, size_bytes: int, room_bytes: int) -> bool:
        """Whether an owner may take ``size_bytes`` of the room that is left.

        What the beginnings of its path hold counts too, but much less.  So a client can't take everything
        under ever new names, and one heavy name doesn't stop the client's others.
        """
        above = [self.of(owner[:depth]) for depth in range(1, len(owner))]
        return (self.of(owner) + size_bytes) * LIGHT_PARTS + sum(above) // max(len(above), 1) <= room_bytes

    def heaviest(self, asker: Owner = (), size_bytes: int = 0) -> Owner:
        """Return the heaviest part of the heaviest client.  It may be ``asker``, with ``size_bytes`` more."""
        owner: Owner = ()
        while sizes := self._below.get(owner):
            name = max(sizes, key=sizes.__getitem__)
            if len(owner) < len(asker) and owner == asker[: len(owner)]:
                own_name = asker[len(owner)]
                if _ASKER_WEIGHT * (sizes.get(own_name, 0) + size_bytes) >= sizes[name]:
                    name = own_name
            owner = (*owner, name)
        return asker if owner == asker[: len(owner)] else owner
