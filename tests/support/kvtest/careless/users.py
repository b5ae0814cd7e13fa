"""The users of the hunt.  Each has its own connections."""

import asyncio
import itertools
import threading
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.message_factory import GetMessageClass
from kvnode.pb import election_pb2, history_pb2, load_pb2, lock_pb2, quota_pb2, rpc_pb2, serving_pb2
from kvnode.status import ReasonCode
from kvtest.careless.patterns import CALLS, WAITING, Pattern
from kvtest.processes import MemberProcess

__all__ = ["Careless", "Quiet", "User", "cpu_s"]

_METHODS = {
    f"{service.name}.{method.name}": method
    for module in (election_pb2, history_pb2, load_pb2, lock_pb2, quota_pb2, rpc_pb2, serving_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
_OPTIONS = [
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", -1),
    ("grpc.http2.bdp_probe", 0),  # or this process would buffer megabytes for each leaked stream
]
TIMEOUT_S = 60
MAX_LEAKED_STREAMS = 3000


def cpu_s(member: MemberProcess) -> float:
    """The CPU time of the member's main thread, or 0 if it has ended."""
    try:
        fields = Path(f"/proc/{member.pid}/task/{member.pid}/stat").read_text().rpartition(")")[2].split()
    except (OSError, RuntimeError):
        return 0.0
    return (int(fields[11]) + int(fields[12])) / 100


class User:
    """One connection.  Its password is its name, and without a name it doesn't log in."""

    def __init__(self, member: MemberProcess, name: str = "", library: Any = grpc) -> None:
        self.member = member
        self.channel = library.insecure_channel(member.client_url.removeprefix("http://"), _OPTIONS)
        self._token: list[tuple[str, str]] = []
        if name:
            with User(member) as stranger:
                self._token = [("token", stranger.call("Auth.Authenticate", name=name, password=name).token)]

    def __enter__(self) -> "User":
        return self

    def __exit__(self, *_: object) -> None:
        self.channel.close()

    def call(self, method: str, timeout_s: float = TIMEOUT_S, /, **fields: object) -> Any:
        found = _METHODS[method]
        kind = self.channel.unary_stream if found.server_streaming else self.channel.unary_unary
        path = f"/{found.containing_service.full_name}/{found.name}"
        request = GetMessageClass(found.input_type)(**fields).SerializeToString()
        send = kind(path, response_deserializer=GetMessageClass(found.output_type).FromString)
        return send(request, timeout=timeout_s, metadata=self._token)


class Careless:
    """Repeats a pattern.  It reads only the first answer of a stream, and leaves the stream open."""

    def __init__(self, pattern: Pattern, members: Sequence[MemberProcess]) -> None:
        self._pattern, self._members = pattern, members
        self._numbers = itertools.count()
        self._streams: list[Any] = []
        self.calls = self.rounds = 0
        self.errors: Counter[str] = Counter()
        #: When it was first refused for a lack of memory or quota.
        self.refused_s = float("inf")
        self.last_refused_s = 0.0
        self.has_filled_memory = False

    async def run(self) -> None:
        users = [User(member, "careless", grpc.aio) for member in self._members[: self._pattern.members]]
        try:
            async with asyncio.TaskGroup() as workers:
                for user in itertools.islice(itertools.cycle(users), self._pattern.workers):
                    workers.create_task(self._work(user))
        finally:
            for user in users:
                await user.channel.close()

    async def _work(self, user: User) -> None:
        for number in self._numbers:
            for name in self._pattern.calls:
                try:
                    await self._call(user, name, number)
                except grpc.aio.AioRpcError as error:
                    text = "".join(letter for letter in error.details()[:70] if not letter.isdigit())
                    self.errors[f"{error.code().name} {text}"] += 1
                    self.has_filled_memory |= ReasonCode.MEMORY_FULL.numbers_in(error.details()) is not None
                    if error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED:
                        self.last_refused_s = time.monotonic()
                        self.refused_s = min(self.refused_s, self.last_refused_s)
                        await asyncio.sleep(0.05)
                self.calls += 1
            self.rounds += 1

    async def _call(self, user: User, name: str, number: int) -> None:
        method, fields = CALLS[name]
        call = user.call(method, 1 if name in WAITING else TIMEOUT_S, **fields(self._pattern, number))
        if not _METHODS[method].server_streaming:
            await call
            return
        self._streams.append(call)
        await call.read()
        self._streams[:-MAX_LEAKED_STREAMS] = []  # grpcio cancels the calls that nobody holds


class Quiet:
    """Updates and reads a key, and renews its lease, through each member in turn."""

    KEY = b"/apps/quiet/key"

    def __init__(self, members: Sequence[MemberProcess]) -> None:
        self._users = [User(member, "quiet") for member in members]
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.failures: Counter[str] = Counter()
        #: The most CPU time of a member that a put has waited for.
        self.waited_s = 0.0
        self.rounds = self._lease = 0

    def __enter__(self) -> "Quiet":
        self._lease = self._users[0].call("Lease.LeaseGrant", TTL=20).ID
        self._round(self._users[0])
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()
        for user in self._users:
            user.channel.close()

    def _run(self) -> None:
        while not self._is_over.wait(0.1):
            self.rounds += 1
            try:
                self._round(self._users[self.rounds % len(self._users)])
            except grpc.RpcError as error:
                self.failures[error.details()[:60]] += 1

    def _round(self, user: User) -> None:
        if next(user.call("Lease.LeaseKeepAlive", ID=self._lease)).TTL <= 0:
            self.failures["its lease is lost"] += 1
        before_s, value = cpu_s(user.member), b"%06d" % self.rounds
        try:
            user.call("KV.Put", key=self.KEY, value=value, lease=self._lease)
        finally:
            self.waited_s = max(self.waited_s, cpu_s(user.member) - before_s)
        if [pair.value for pair in user.call("KV.Range", key=self.KEY).kvs] != [value]:
            self.failures["it doesn't read what it wrote"] += 1
