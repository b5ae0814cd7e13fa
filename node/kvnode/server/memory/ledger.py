"""Tracks who holds memory, and decides who gets it in a shortage.

An owner is a path in a hierarchy, such as (client, connection).  There are two rules:

1. When little memory is left, only owners that hold little get more: ``is_light``.
2. When none is left, the owner that holds the most must release some: ``heaviest``.
"""

from typing import Any, Final, TypeAlias

__all__ = ["LIGHT_OWNER_DIVISOR", "Ledger", "Owner"]

Owner: TypeAlias = tuple[Any, ...]

#: An owner is *light* if it holds at most the remaining room divided by this.
LIGHT_OWNER_DIVISOR: Final = 8
#: In ``heaviest``, an owner that asks for memory can evict only an owner that holds more than this many times
#: as much.  Otherwise two owners of similar size would evict each other forever.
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
        """Whether an owner holds so little that it may take ``size_bytes`` of the remaining room.

        The totals of the owner's ancestors count too.  Otherwise a client could take all the memory by
        spreading it over many owners, such as a new key prefix for each write.  The ancestors have a much
        lower weight, so that one heavy prefix doesn't block the client's other prefixes.
        """
        ancestor_sizes = [self.of(owner[:depth]) for depth in range(1, len(owner))]
        return (self.of(owner) + size_bytes) * LIGHT_OWNER_DIVISOR + sum(ancestor_sizes) // max(
            len(ancestor_sizes), 1
        ) <= room_bytes

    def heaviest(self, asker: Owner = (), size_bytes: int = 0) -> Owner:
        """Return the owner found by descending to the largest child at each level.

        The result may be ``asker``, which is counted as if it already held ``size_bytes`` more.
        """
        owner: Owner = ()
        while sizes := self._children.get(owner):
            name = max(sizes, key=sizes.__getitem__)
            if len(owner) < len(asker) and owner == asker[: len(owner)]:
                own_name = asker[len(owner)]
                if _REQUESTER_WEIGHT * (sizes.get(own_name, 0) + size_bytes) >= sizes[name]:
                    name = own_name
            owner = (*owner, name)
        return asker if owner == asker[: len(owner)] else owner
