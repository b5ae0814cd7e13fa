"""Counts the memory of events that wait for slow watchers."""

from typing import Protocol

__all__ = ["HeldEvents", "MemoryAccount"]


class MemoryAccount(Protocol):
    """An account of the member's memory budget."""

    def add(self, change_bytes: int) -> None: ...

    def try_take(self, size_bytes: int) -> bool: ...


class HeldEvents:
    """Charges each object once, however many watchers wait for it.  Without an account, there is no limit."""

    def __init__(self, account: MemoryAccount | None = None) -> None:
        self._account = account
        #: By the object's ID: the number of its holders, and its size.
        self._held: dict[int, tuple[int, int]] = {}

    def hold(self, item: object, size_bytes: int, *, may_refuse: bool = False) -> bool:
        """Count one more holder, which must keep ``item`` until ``release``.  False means no memory."""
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
