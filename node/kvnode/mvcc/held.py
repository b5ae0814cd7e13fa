"""Counts the memory of events that wait for slow watchers."""

from typing import Protocol

__all__ = ["HeldEvents", "MemoryAccount"]


class MemoryAccount(Protocol):
    """An account of the member's memory budget."""

    def add(self, change_bytes: int) -> None: ...

    def try_take(self, size_bytes: int) -> bool: ...


class HeldEvents:
    """Reference-counts shared events, so that their memory is charged once for all watchers.

    If ``account`` is None, nothing is counted and there is no limit.
    """

    def __init__(self, account: MemoryAccount | None = None) -> None:
        self._account = account
        #: Maps ``id(item)`` to its reference count and its size in bytes.
        self._held: dict[int, tuple[int, int]] = {}

    def hold(self, item: object, size_bytes: int, *, may_refuse: bool = False) -> bool:
        """Add a reference to ``item``.  Return False if ``may_refuse`` is set and the budget has no room.

        The caller must keep ``item`` alive until ``release``, because it is tracked only by its ``id()``.
        """
        if self._account is None:
            return True
        holders, size_bytes = self._held.get(id(item), (0, size_bytes))
        if not holders:
            if not may_refuse:
                self._account.add(size_bytes)
            elif not self._account.try_take(size_bytes):
                return False
        self._held[id(item)] = (holders + 1, size_bytes)
        return True

    def release(self, item: object) -> None:
        if self._account is not None:
            holders, size_bytes = self._held.pop(id(item))
            if holders > 1:
                self._held[id(item)] = (holders - 1, size_bytes)
            else:
                self._account.add(-size_bytes)
