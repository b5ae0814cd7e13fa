"""Hashes and compares passwords without delaying other requests.

bcrypt takes tens of milliseconds on purpose.  It releases the GIL meanwhile, so it can run in threads, and a
few threads are enough.  Clients share them through a fair queue.

After a restart, thousands of clients log in with one password.  So identical logins share a comparison, and a
correct password is cached briefly.  Only an HMAC is kept.  It covers the stored hash, so it matches nothing
once the password has changed or the user is gone.

Neither shortcut may speed up guessing.  So such a login still waits for the earlier logins of its host and
user.  And if a guess is cancelled or refused before it has been compared, its user's password is forgotten.
"""

from __future__ import annotations

import asyncio
import hmac
import secrets
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final, TypeVar

from kvnode.api.load.flow import Flow
from kvnode.api.load.window import RESERVE_PARTS, Window
from kvnode.api.slots import slot_in
from kvnode.auth.records import ROOT
from kvnode.server.cgroups import cpu_limit
from kvnode.server.errors import StoppedError
from kvnode.status import KvError

__all__ = ["PasswordTooLongError", "Passwords"]

ResultT = TypeVar("ResultT")

#: bcrypt would silently ignore the rest of a longer password.
MAX_PASSWORD_BYTES: Final = 72

#: This many comparisons may wait.  The limit is high, because refused clients would retry at once.
_MAX_WAITING: Final = 10_000
#: How long a correct password is remembered.  Meanwhile, a memory dump would allow fast guessing.
REMEMBER_S = 60.0


class PasswordTooLongError(KvError):
    """bcrypt would ignore the end of this password."""

    prefix = ""  # as in etcd
    text = f"bcrypt: password length exceeds {MAX_PASSWORD_BYTES} bytes"


@dataclass(slots=True)
class _Comparison:
    task: asyncio.Task[bool]
    waiters: int = 0


class Passwords:
    """Hashes passwords and compares them."""

    def __init__(self, cost: int, charge: Callable[[bytes, int], None] = lambda *_: None) -> None:
        """``cost`` is the logarithm of the work: each step doubles it.

        ``charge`` is called after each comparison, with the client's host and the microseconds of CPU time.
        """
        self._charge = charge
        self._cost = cost
        #: Created when first needed.
        self._threads: ThreadPoolExecutor | None = None
        #: bcrypt gets at most half of the cores, because other work needs the rest.  When all workers are
        #: busy, a login may still skip the queue if no other login of that host and user is waiting.  This is
        #: the window's reserve.  It admits one login each from a few hosts, and the pool has an extra thread
        #: for it.
        self._workers = max(1, cpu_limit() // 2)
        self.window = Window(
            asyncio.get_running_loop().call_soon, self._workers, _MAX_WAITING, reserve_us=RESERVE_PARTS
        )
        #: The time of one hash: 60 ms at the default cost.
        self._cost_us = 60 << cost
        self._is_closed = False
        #: Compared for users who don't exist.  No password matches it, and it takes as long as a real hash.
        self._dummy_hash = b"$2b$%02d$" % cost + b"." * 53
        self._secret = secrets.token_bytes(32)
        #: Unfinished comparisons, by the login's digest.
        self._comparisons: dict[bytes, _Comparison] = {}
        #: By user, the digest of a recent correct login.
        self._verified: dict[str, bytes] = {}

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

    async def matches(
        self, name: str, password: str, password_hash: bytes | None, host: bytes, *, may_share: bool = True
    ) -> bool:
        """Whether a password matches a hash.  ``may_share`` allows a cached or shared comparison.

        Without a hash the result is False, but takes as long as any other.  Otherwise the time would reveal
        whether a user exists.

        Raises:
            TooManyRequestsError: Too many passwords are waiting already.
        """
        data = password.encode()
        stored = self._dummy_hash if password_hash is None else password_hash
        if not may_share:
            return await self._compare(name, data, stored, host)
        login = b"".join(b"%d:%b" % (len(part), part) for part in (name.encode(), stored, data))
        digest = hmac.digest(self._secret, login, "sha256")
        if self._verified.get(name) == digest or digest in self._comparisons:
            await self._wait_for_earlier(_flow_of(name, host))
        if self._verified.get(name) == digest:
            return True
        if digest not in self._comparisons:
            self._comparisons[digest] = _Comparison(
                asyncio.create_task(self._compare(name, data, stored, host))
            )
        comparison = self._comparisons[digest]
        comparison.waiters += 1
        try:
            await asyncio.wait([comparison.task])
        finally:
            comparison.waiters -= 1
            if not comparison.waiters and (comparison.task.cancel() or comparison.task.exception()):
                self._verified.pop(name, None)
            is_over = comparison.task.done() or not comparison.waiters
            if is_over and self._comparisons.get(digest) is comparison:
                del self._comparisons[digest]
        if comparison.task.result() and self._verified.get(name) != digest:
            self._verified[name] = digest
            asyncio.get_running_loop().call_later(REMEMBER_S, self._verified.pop, name, None)
        return comparison.task.result()

    async def _wait_for_earlier(self, flow: Flow) -> None:
        await asyncio.sleep(0)  # the tasks of comparisons that began in this turn have yet to join the queue
        if self.window.waiting.has(flow):
            async with slot_in(self.window, flow, units=0):
                pass

    async def _compare(self, name: str, password: bytes, password_hash: bytes, host: bytes) -> bool:
        is_same = await self._run(_flow_of(name, host), lambda: _matches(password, password_hash))
        self._charge(host, self._cost_us)
        return is_same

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
            # ``close`` cancels the work, and not the task that awaits it.
            if self._is_closed and not ((task := asyncio.current_task()) and task.cancelling()):
                raise StoppedError from None
            self.window.expire(0.0)  # frees the places of clients that have left
            raise


def _flow_of(name: str, host: bytes) -> Flow:
    """Nobody is logged in yet, so each host gets one share of the queue, and another for logins as root."""
    return Flow(host + b" root" if name == ROOT else host, name)


def _hash(password: bytes, cost: int) -> bytes:
    # Imported only when needed, because it would delay every start.
    import bcrypt

    return bcrypt.hashpw(password, bcrypt.gensalt(cost))


def _matches(password: bytes, password_hash: bytes) -> bool:
    import bcrypt

    try:
        is_same = bcrypt.checkpw(password[:MAX_PASSWORD_BYTES], password_hash)
    except ValueError:
        return False  # not a valid hash, for example if the user's password is empty
    return is_same and len(password) <= MAX_PASSWORD_BYTES
