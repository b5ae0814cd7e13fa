"""Hashes and compares passwords without delaying other requests.

bcrypt takes tens of milliseconds on purpose.  It releases the GIL meanwhile, so it can run in threads, and a
few are enough.  Clients take turns at them.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final, TypeVar

from kvnode.api.load.flow import Flow
from kvnode.api.load.window import RESERVE_PARTS, Window
from kvnode.api.slots import slot_in
from kvnode.server.errors import StoppedError
from kvnode.status import KvError

__all__ = ["PasswordTooLongError", "Passwords"]

ResultT = TypeVar("ResultT")

#: bcrypt would silently ignore the rest of a longer password.
MAX_PASSWORD_BYTES: Final = 72

#: About ten seconds of work at the default cost: calls that wait longer time out anyway.
_LIMIT_COUNT: Final = 256


class PasswordTooLongError(KvError):
    """bcrypt would ignore the end of this password."""

    prefix = ""  # as in etcd
    text = f"bcrypt: password length exceeds {MAX_PASSWORD_BYTES} bytes"


class Passwords:
    """Hashes passwords and compares them."""

    def __init__(self, cost: int) -> None:
        """``cost`` is the logarithm of the work: each step doubles it."""
        self._cost = cost
        #: Created when first needed.
        self._threads: ThreadPoolExecutor | None = None
        #: At most half of the cores, because other work needs the rest.  One more thread serves the
        #: reserve: a login for each of a few hosts, under a name that has nothing waiting.
        self._workers = max(1, (os.cpu_count() or 1) // 2)
        self.window = Window(
            asyncio.get_running_loop().call_soon, self._workers, _LIMIT_COUNT, reserve_us=RESERVE_PARTS
        )
        #: The time of one hash: 60 ms at the default cost.
        self.cost_us = 60 << cost
        self._is_closed = False
        #: Stands in for the hash of users who don't exist: no password has it, and comparing takes as long.
        self._impossible_hash = b"$2b$%02d$" % cost + b"." * 53

    async def hashed(self, password: str, flow: Flow) -> bytes:
        """Return the hash of a new password.

        Raises:
            PasswordTooLongError: It has more than 72 bytes.
            TooManyRequestsError: Too many passwords are waiting already.
        """
        data = password.encode()
        if len(data) > MAX_PASSWORD_BYTES:
            raise PasswordTooLongError
        return await self._run(flow, lambda: _hash(data, self._cost))

    async def matches(self, password: str, password_hash: bytes | None, flow: Flow) -> bool:
        """Whether a password matches a hash.

        Without a hash the result is False, but takes as long as any other.  Otherwise the time would reveal
        whether a user exists.

        Raises:
            TooManyRequestsError: Too many passwords are waiting already.
        """
        data = password.encode()
        if password_hash is None:
            await self._run(flow, lambda: _matches(data, self._impossible_hash))
            return False
        return await self._run(flow, lambda: _matches(data, password_hash))

    def close(self) -> None:
        """Accept no more work; calls that wait fail with ``StoppedError``."""
        self._is_closed = True
        if self._threads is not None:
            self._threads.shutdown(wait=False, cancel_futures=True)

    async def _run(self, flow: Flow, work: Callable[[], ResultT]) -> ResultT:
        try:
            async with slot_in(self.window, flow):
                if self._is_closed:
                    raise StoppedError
                if self._threads is None:
                    self._threads = ThreadPoolExecutor(
                        self._workers + 1, thread_name_prefix="kvnode-password"
                    )
                return await asyncio.get_running_loop().run_in_executor(self._threads, work)
        except asyncio.CancelledError:
            if self._is_closed:
                raise StoppedError from None
            self.window.expire(0.0)  # frees the places of clients that have left
            raise


def _hash(password: bytes, cost: int) -> bytes:
    # Imported only when needed, because it would delay every start.
    import bcrypt

    return bcrypt.hashpw(password, bcrypt.gensalt(cost))


def _matches(password: bytes, password_hash: bytes) -> bool:
    import bcrypt

    try:
        is_same = bcrypt.checkpw(password[:MAX_PASSWORD_BYTES], password_hash)
    except ValueError:
        return False  # not a valid hash, such as that of an empty password
    return is_same and len(password) <= MAX_PASSWORD_BYTES
