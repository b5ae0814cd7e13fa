"""The loads of the noisy user in ``neighbours.py``. Each prepares its data, and returns the load itself."""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from typing import Any

from google.protobuf.message import Message
from kvnode.pb import rpc_pb2 as pb
from load import Connection, LoadError, closed_loop, connect

__all__ = ["LOADS", "User", "call", "login_of"]

#: Runs for about the given seconds, and returns how many operations it has completed.
Load = Callable[[float], Awaitable[int]]
ALL = {"key": b"noisy/", "range_end": b"noisy0"}


def call(connection: Connection, method: str, request: Message) -> asyncio.Future[bytes]:
    answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def answered(error: str | None, message: bytes) -> None:
        if not answer.done():
            answer.set_result(message) if error is None else answer.set_exception(LoadError(error))

    connection.call(f"/etcdserverpb.{method}", request.SerializeToString(), answered)
    return answer


def login_of(name: str) -> pb.AuthenticateRequest:
    return pb.AuthenticateRequest(name=name, password=name)


class User:
    """A user at one member. Without a name, it doesn't log in."""

    connection: Connection

    def __init__(self, endpoint: str, name: str) -> None:
        self._endpoint, self.name = endpoint, name
        self._opened: list[Connection] = []
        self._metadata: list[tuple[str, str]] = []

    async def __aenter__(self) -> "User":
        self.anonymous = await self.connect()
        if self.name:
            answer = await call(self.anonymous, "Auth/Authenticate", login_of(self.name))
            self._metadata = [("token", pb.AuthenticateResponse.FromString(answer).token)]
        self.connection = await self.connect()
        return self

    async def __aexit__(self, *error: object) -> None:
        for connection in self._opened:
            connection.close()

    async def connect(self) -> Connection:
        [connection] = await connect(self._endpoint)
        connection.metadata = self._metadata
        self._opened.append(connection)
        return connection

    async def repeat(self, method: str, request: Callable[[int], bytes], clients: int, **end: Any) -> int:
        connection = self.anonymous if method.startswith("Auth") else self.connection
        done = await closed_loop(
            [connection], f"/etcdserverpb.{method}", request, clients=clients, timeout_s=60, **end
        )
        return len(done.seconds)

    def flood(self, method: str, requests: list[Any], clients: int) -> Load:
        data = [request.SerializeToString() for request in requests]
        return lambda seconds: self.repeat(method, lambda n: data[n % len(data)], clients, duration_s=seconds)

    async def fill(self, keys: int, value_bytes: int) -> None:
        await self.repeat("KV/Txn", lambda n: _txn(n, value_bytes).SerializeToString(), 8, total=keys // 100)

    async def watch(self, count: int, on_message: Callable[[bytes], None], start_revision: int = 0) -> Any:
        request = pb.WatchRequest(
            create_request={**ALL, "start_revision": start_revision}
        ).SerializeToString()
        connection = await self.connect()
        stream = connection.call("/etcdserverpb.Watch/Watch", request, lambda *_: None, on_message)
        for _ in range(count - 1):
            stream.send(request)
        return connection

    async def count_keys(self) -> int:
        answer = await call(self.connection, "KV/Range", pb.RangeRequest(**ALL, count_only=True))
        return pb.RangeResponse.FromString(answer).count


def _put(number: int, value_bytes: int = 100, lease: int = 0) -> pb.PutRequest:
    return pb.PutRequest(key=b"noisy/%07d" % number, value=os.urandom(value_bytes), lease=lease)


def _txn(number: int, value_bytes: int = 100, *, has_leases: bool = False) -> pb.TxnRequest:
    numbers = range(100 * number + 1, 100 * number + 101)
    return pb.TxnRequest(success=[{"request_put": _put(n, value_bytes, n * has_leases)} for n in numbers])


async def _nothing(user: User) -> Load:
    return lambda seconds: asyncio.sleep(seconds, 0)


async def _lists(user: User) -> Load:
    await user.fill(10_000, 1000)
    return user.flood("KV/Range", [pb.RangeRequest(**ALL)], 32)


async def _gets(user: User) -> Load:
    await user.fill(1000, 100)
    return user.flood("KV/Range", [pb.RangeRequest(key=_put(n).key) for n in range(1000)], 1000)


async def _puts(user: User) -> Load:
    return user.flood("KV/Put", [_put(n) for n in range(10_000)], 1000)


async def _transactions(user: User) -> Load:
    return user.flood("KV/Txn", [_txn(n) for n in range(100)], 500)


async def _large_puts(user: User) -> Load:
    return user.flood("KV/Put", [_put(n, 500_000) for n in range(16)], 64)


async def _scans(user: User, **txn: Any) -> Load:
    await user.fill(5000, 100)
    request = pb.TxnRequest(**txn)
    request.success.add(request_put=_put(0))
    return user.flood("KV/Txn", [request], 300)


async def _mutexes(user: User) -> Load:
    oldest = {**ALL, "limit": 1, "sort_order": "ASCEND", "sort_target": "CREATE"}
    return await _scans(user, success=[{"request_range": oldest}])


async def _comparisons(user: User) -> Load:
    return await _scans(user, compare=[{**ALL, "target": "MOD", "result": "LESS", "mod_revision": 2**60}])


async def _watches(user: User) -> Load:
    """Counts delivered events by their bytes, because etcd accepts writes faster than it delivers them."""
    messages = received_bytes = 0

    def received(message: bytes) -> None:
        nonlocal messages, received_bytes
        messages += 1
        received_bytes += len(message)

    for _ in range(10):
        await user.watch(500, received)
    while messages < 5000:
        await asyncio.sleep(0.01)
    writers = user.flood("KV/Put", [_put(n) for n in range(16)], 16)

    async def load(seconds: float) -> int:
        before_bytes = received_bytes
        await writers(seconds)
        return (received_bytes - before_bytes) // 1000

    return load


async def _replays(user: User) -> Load:
    await user.fill(20_000, 100)
    last_key = _put(20_000).key
    received_bytes = finished = 0

    def received(message: bytes) -> None:
        nonlocal received_bytes, finished
        received_bytes += len(message)
        finished += last_key in message[-200_000:]

    async def load(seconds: float) -> int:
        nonlocal finished
        end_s = time.monotonic() + seconds
        while time.monotonic() < end_s:
            finished, connection = 0, await user.watch(200, received, start_revision=1)
            while finished < 200 and time.monotonic() < end_s:
                await asyncio.sleep(0.01)
            connection.close()
        return received_bytes // 1000

    return load


async def _logins(user: User) -> Load:
    return user.flood("Auth/Authenticate", [login_of(user.name)], 64)


async def _expiries(user: User) -> Load:
    """The leases get their keys, and are then renewed together. The load ends with the last key."""
    ttl_s = 5
    await user.repeat(
        "Lease/LeaseGrant",
        lambda n: pb.LeaseGrantRequest(ID=n + 1, TTL=ttl_s).SerializeToString(),
        200,
        total=10_000,
    )
    await user.repeat("KV/Txn", lambda n: _txn(n, has_leases=True).SerializeToString(), 8, total=100)
    for start in range(1, 10_001, 100):
        first, *others = (
            pb.LeaseKeepAliveRequest(ID=n).SerializeToString() for n in range(start, start + 100)
        )
        stream = user.connection.call(
            "/etcdserverpb.Lease/LeaseKeepAlive", first, lambda *_: None, lambda _: None
        )
        for request in others:
            stream.send(request)
    await asyncio.sleep(ttl_s - 0.5)

    async def load(seconds: float) -> int:
        end_s = time.monotonic() + seconds
        while (left := await user.count_keys()) and time.monotonic() < end_s:
            await asyncio.sleep(0.1)
        return 10_000 - left

    return load


async def _deletion(user: User) -> Load:
    await user.fill(100_000, 100)

    async def load(seconds: float) -> int:
        answer = await call(user.connection, "KV/DeleteRange", pb.DeleteRangeRequest(**ALL))
        return pb.DeleteRangeResponse.FromString(answer).deleted

    return load


#: By name: what the load counts, and its preparation.
LOADS: dict[str, tuple[str, Callable[[User], Awaitable[Load]]]] = {
    "nothing": ("", _nothing),
    "32 lists of 10 MB": ("lists", _lists),
    "1,000 gets": ("gets", _gets),
    "1,000 small puts": ("puts", _puts),
    "500 transactions of 100 puts": ("transactions", _transactions),
    "64 puts of 500 kB": ("puts", _large_puts),
    "300 of Go's mutexes over 5,000 keys": ("transactions", _mutexes),
    "300 comparisons of 5,000 keys": ("transactions", _comparisons),
    "5,000 watches with 16 writers": ("kB of events", _watches),
    "200 watches that replay 20,000 events": ("kB of events", _replays),
    "64 logins": ("logins", _logins),
    "10,000 leases that expire together": ("leases", _expiries),
    "a deletion of 100,000 keys": ("keys", _deletion),
}
