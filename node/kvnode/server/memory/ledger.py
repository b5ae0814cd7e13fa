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
#: The owner that asks for memory counts this many times, or two heavy owners would take it from each other
#: forever.
_REQUESTER_WEIGHT: Final = 2


class Ledger:
    """Bytes by owner.  The owners form a tree, in which each parent has the sum of its children."""

    def __init__(self) -> None:
        self.total_bytes = 0
        self._children: dict[Owner, dict[Any, int]] = {}

    def of(self, owner: Owner) -> int:
        sizes = self._children.get(owner[:-1])
        return 0 if sizes is None else sizes.get(owner[-1], 0)

    def add(self, owner: Owner, change_bytes: int) -> None:
        """A negative number releases memory.  Owners that hold nothing are forgotten."""
        self.total_bytes += change_bytes
        for depth, name in enumerate(owner):
            sizes = self._children.setdefault(owner[:depth], {})
            sizes[name] = sizes.get(name, 0) + change_bytes
            if not sizes[name]:
                del sizes[name]
            if not sizes:
                del self._children[owner[:depth]]

    def is_light(self, owner: Owner, size_bytes: int, room_bytes: int) -> bool:
        """Whether an owner may take ``size_bytes`` of the room that is left.

        The memory of its ancestors counts too, but much less.  So a client can't take everything
        under ever new names, and one heavy name doesn't stop the client's others.
        """
        ancestor_sizes = [self.of(owner[:depth]) for depth in range(1, len(owner))]
        return (self.of(owner) + size_bytes) * LIGHT_PARTS + sum(ancestor_sizes) // max(
            len(ancestor_sizes), 1
        ) <= room_bytes

    def heaviest(self, asker: Owner = (), size_bytes: int = 0) -> Owner:
        """Return the heaviest part of the heaviest client.  It may be ``asker``, with ``size_bytes`` more."""
        owner: Owner = ()
        while sizes := self._children.get(owner):
            name = max(sizes, key=sizes.__getitem__)
            if len(owner) < len(asker) and owner == asker[: len(owner)]:
                own_name = asker[len(owner)]
                if _REQUESTER_WEIGHT * (sizes.get(own_name, 0) + size_bytes) >= sizes[name]:
                    name = own_name
            owner = (*owner, name)
        return asker if owner == asker[: len(owner)] else owner
