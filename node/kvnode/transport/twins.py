"""Refuses a twin: a second process that runs with the ID of a live member, on a copy of its data.

Two processes with one ID could vote twice in a term, and acknowledge entries that the member doesn't have.

The real member is the process that answers at the member's peer URL, no matter which one connected first.
So a stale connection of an earlier process never keeps a member out.

Each process has a random process ID, which it sends in its HELLO and in the answer to a ping.  Before this
member accepts a caller with a new process ID, it pings the URL and compares the two.  If nothing answers
there, the caller may be the member at a new address, so it is accepted and checked again later.

Processes of version 0.1.0 have no process ID.  Two of them are told apart only if both stay connected.
"""

import asyncio
import contextlib
import ssl
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kvnode.base.beat import align_to_tick
from kvnode.server.jobs import supervised
from kvnode.transport.connection import PeerConnection
from kvnode.transport.frames import PING, RESPONSE_HEAD, FrameType, frame, request_frame
from kvnode.transport.handshake import Hello, Purpose, RefusedError, RefusedReason
from kvnode.transport.link import PeerLink, connect_to_peer

__all__ = ["Twins"]

#: Timeout for pinging a caller's peer URL.  The caller's handshake waits for the ping, so this must be well
#: below the caller's own timeout of 2 s.
ASK_TIMEOUT_S: Final = 0.5
#: If nothing answered at a caller's URL, the check is repeated at this interval.
RECHECK_S: Final = 2.0
#: Two members that both run connect to each other within this time.
_BOTH_WAYS_S: Final = 1.0
#: Number of twins to remember, so that they stay out while their member restarts.
_MAX_TWINS: Final = 64

#: A frame that is sent to detect stale connections.  It is a response to a call that was never made, so a
#: live process ignores it.  If the process is dead, its machine resets the connection.
_PROBE: Final = frame(FrameType.RESPONSE, RESPONSE_HEAD.pack(0, 0))


@dataclass(frozen=True, slots=True)
class _Caller:
    connection: PeerConnection
    hello: Hello
    host: str
    since_s: float


@dataclass(frozen=True, slots=True)
class _Listener:
    """The process that answers at a member's URL."""

    process_id: int
    host: str


class Twins:
    """Decides whether a caller is the real member or its twin."""

    def __init__(
        self,
        signature: bytes,
        link_to: Callable[[int], PeerLink | None],
        context: Callable[[], ssl.SSLContext | None],
        local_host: str,
    ) -> None:
        #: This process's answer to a ping; see ``Hello.signature``.
        self.signature = signature
        self._link_to = link_to
        self._context = context
        self._local_host = local_host
        #: The process that last answered at each member's URL.
        self._confirmed_processes: dict[int, int] = {}
        self._callers: list[_Caller] = []
        self._twin_process_ids: deque[int] = deque(maxlen=_MAX_TWINS)
        #: Set while a caller may be a twin.
        self._needs_recheck = asyncio.Event()
        self._task = asyncio.get_running_loop().create_task(supervised("checking peers", self._recheck))

    def close(self) -> None:
        self._task.cancel()

    def needs_check(self, hello: Hello) -> bool:
        """Whether the caller must be checked with ``refusal``.

        A caller that is joining, or is not a known peer yet, can't be checked: there is no URL to ping.
        """
        return hello.purpose is not Purpose.JOIN and self._link_to(hello.from_id) is not None

    async def refusal(self, connection: PeerConnection, hello: Hello) -> RefusedError | None:
        """Return why the caller is refused, or None to accept it."""
        caller = _Caller(connection, hello, _host(connection), asyncio.get_running_loop().time())
        if not self._is_confirmed(hello):
            for other in self._callers_as(hello.from_id):
                other.connection.write(_PROBE)
            listener = await self._find_listener(hello)
            if self._is_twin(caller, listener):
                # Use an existing reason: version 0.1.0 would not show the text of a new one.
                return RefusedError(RefusedReason.WRONG_MEMBER, self._describe(caller))
            self._drop_twins(hello.from_id, listener)
        self._callers = [other for other in self._callers if not other.connection.is_closed] + [caller]
        self._needs_recheck.set()
        return None

    def _describe(self, twin: _Caller) -> str:
        link = self._link_to(twin.hello.from_id)
        return (
            f"another process already runs as member {twin.hello.from_id:x}"
            f" at {link.url if link else 'its peer URL'}; stop the second one"
            f" (at {twin.host or 'a local socket'}), which probably has a copy of the member's data"
        )

    def _is_confirmed(self, hello: Hello) -> bool:
        return hello.process_id != 0 and self._confirmed_processes.get(hello.from_id) == hello.process_id

    def _callers_as(self, member_id: int) -> list[_Caller]:
        return [
            caller
            for caller in self._callers
            if caller.hello.from_id == member_id and not caller.connection.is_closed
        ]

    def _is_twin(self, caller: _Caller, listener: _Listener | None) -> bool:
        process_id = caller.hello.process_id
        if listener is None:
            return process_id in self._twin_process_ids
        if not process_id and not listener.process_id:
            return self._has_likelier_caller(caller, listener)
        if process_id not in (0, listener.process_id, *self._twin_process_ids):
            self._twin_process_ids.append(process_id)
        return process_id != listener.process_id

    def _has_likelier_caller(self, caller: _Caller, listener: _Listener) -> bool:
        """Whether another open connection is more likely the real member's.  For peers of version 0.1.0.

        Without process IDs, this is a heuristic.  It prefers the caller whose IP address answered the ping,
        then a caller that advertises one of the member's URLs, and then the older connection.
        """
        link = self._link_to(caller.hello.from_id)
        if link is None or link.connected_since_s is None or caller.hello.purpose is not Purpose.RAFT:
            return False

        def match_score(candidate: _Caller) -> tuple[bool, bool]:
            return candidate.host == listener.host, not set(link.urls).isdisjoint(candidate.hello.peer_urls)

        # A connection that is older than this member's own link may be left over from an earlier process.
        earliest_s = link.connected_since_s - _BOTH_WAYS_S
        return any(
            (match_score(competitor), caller.since_s) > (match_score(caller), competitor.since_s)
            for competitor in self._callers_as(caller.hello.from_id)
            if competitor.hello.purpose is Purpose.RAFT
            and not competitor.hello.process_id
            and (
                competitor.since_s >= earliest_s
                or match_score(competitor) == (True, True) != match_score(caller)
            )
        )

    def _drop_twins(self, member_id: int, listener: _Listener | None) -> None:
        """Disconnect twins that got in while the real member was down.  They are refused on reconnecting."""
        for caller in self._callers_as(member_id):
            if listener is not None and self._is_twin(caller, listener):
                caller.connection.abort()

    async def _recheck(self) -> None:
        while True:
            await self._needs_recheck.wait()
            await asyncio.sleep(align_to_tick(RECHECK_S))
            self._needs_recheck.clear()
            for member_id in {caller.hello.from_id for caller in self._callers}:
                hellos = [caller.hello for caller in self._callers_as(member_id)]
                # A single process without an ID can't be compared with anything.
                process_ids = [hello.process_id for hello in hellos]
                is_single_without_id = process_ids == [0] and not self._confirmed_processes.get(member_id)
                if not is_single_without_id and not all(map(self._is_confirmed, hellos)):
                    self._needs_recheck.set()
                    self._drop_twins(member_id, await self._find_listener(hellos[0]))

    async def _find_listener(self, hello: Hello) -> _Listener | None:
        """Return the process at the URL of the caller's member; None if that member doesn't answer there."""
        link = self._link_to(hello.from_id)
        if link is None:
            return None
        with contextlib.suppress(OSError, TimeoutError, RefusedError):
            async with asyncio.timeout(ASK_TIMEOUT_S):
                signature, host = await self._ping(link.url)
            process_id = hello.process_in(signature)
            # Version 0.1.0 sends an empty response, which doesn't say which member it is.  Trust it only if
            # our own link to the URL is connected, because that handshake has verified the member ID.
            if process_id or (not signature and link.is_connected):
                self._confirmed_processes[hello.from_id] = process_id
                self._needs_recheck.set()
                return _Listener(process_id, host)
        return None

    async def _ping(self, url: str) -> tuple[bytes, str]:
        """Ping over a new connection, because the link may still lead to an earlier process's address."""
        frames: asyncio.Queue[bytes | None] = asyncio.Queue()
        # Connect as a joining process, so that the other side doesn't run its twin check on us.  Otherwise
        # two members could deadlock, each waiting for the other to accept its ping.
        connection = await connect_to_peer(
            url,
            Hello(purpose=Purpose.JOIN, cluster_id=0, from_id=0, to_id=0, peer_urls=()),
            self._context(),
            lambda _, __, body: frames.put_nowait(body),
            lambda _: frames.put_nowait(None),
            local_host=self._local_host,
        )
        try:
            host = _host(connection)
            connection.write(request_frame(1, PING, b""))
            if (body := await frames.get()) is None:
                raise ConnectionError("peer closed the connection")
            return body[RESPONSE_HEAD.size :], host
        finally:
            connection.close()


def _host(connection: PeerConnection) -> str:
    """The IP address of the other side; empty if it has none."""
    address = None if connection.is_closed else connection.transport.get_extra_info("peername")
    return str(address[0]).removeprefix("::ffff:") if isinstance(address, tuple) else ""
