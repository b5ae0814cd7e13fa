"""Charges an account of the memory budget by client, so that one who fills it doesn't lock out the others."""

from collections import Counter
from typing import Final

from kvnode.server.memory import Account

__all__ = ["ClientMemory"]

#: A client holds little if it has at most this part of the account's reserve.
LITTLE_PART: Final = 1 / 8


class ClientMemory:
    """Clients that hold little may overdraw the account, together by one reserve."""

    def __init__(self, account: Account) -> None:
        self._account = account
        self.held_bytes: Counter[bytes] = Counter()

    def take(self, client: bytes, size_bytes: int, advice: str = "try again later") -> None:
        """Count memory, or raise ``MemoryBudgetError``."""
        account = self._account
        is_little = self.held_bytes[client] + size_bytes <= account.reserve_bytes * LITTLE_PART
        if is_little and account.excess_bytes + size_bytes <= account.reserve_bytes:
            account.add(size_bytes)
        else:
            account.take(size_bytes, advice)
        self.held_bytes[client] += size_bytes

    def add(self, client: bytes, change_bytes: int) -> None:
        """Count memory even if it doesn't fit.  A negative number releases memory."""
        self._account.add(change_bytes)
        self.held_bytes[client] += change_bytes
        if not self.held_bytes[client]:
            del self.held_bytes[client]
