"""Calls between members, such as those that a follower makes to its leader on behalf of a client.

A part of the member that answers a method registers it with ``serve``, next to the code that calls it.
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, NamedTuple

from kvnode.apply.levels import SHORTCUT_LEVEL
from kvnode.config.node import NodeConfig
from kvnode.raft.types import MemberId
from kvnode.server.core.consensus import Consensus
from kvnode.server.errors import NoLeaderError, NotLeaderError, RequestTimeoutError
from kvnode.server.ports import PeerTransport
from kvnode.status import KvError, StatusCode

__all__ = ["Answer", "Calls", "is_unavailable"]

#: Answers a payload; raises ``KvError`` for the caller.
Answer = Callable[[bytes], Awaitable[bytes]]

#: Pause before asking again when there is no leader, or the member asked no longer leads.
RETRY_S = 0.05

#: A call with a term has this after its method's name.  Its payload begins with the caller's ID and term.
_WITH_TERM = "_with_term"
_CALLER = struct.Struct(">QQ")


class _Method(NamedTuple):
    answer: Answer
    needs_leader: bool


class Calls:
    """The calls that one member makes and answers."""

    def __init__(self, config: NodeConfig, consensus: Consensus, transport: PeerTransport) -> None:
        self._timeout_s = config.request_timeout_s
        self._consensus = consensus
        self._transport = transport
        self._methods: dict[str, _Method] = {}

    def serve(self, method: str, answer: Answer, *, needs_leader: bool = True) -> None:
        """Answer calls of ``method`` with ``answer``; with ``needs_leader``, only while this member leads."""
        self._methods[method] = _Method(answer, needs_leader)

    def serve_with_term(
        self, method: str, answer: Callable[[bytes, tuple[MemberId, int] | None], Awaitable[bytes]]
    ) -> None:
        """Like ``serve``.  ``answer`` also gets the caller's ID and term, if the caller has sent them."""
        self.serve(method, lambda payload: answer(payload, None))
        self.serve(
            method + _WITH_TERM, lambda payload: answer(payload[_CALLER.size :], _CALLER.unpack_from(payload))
        )

    async def answer(self, method: str, payload: bytes) -> bytes:
        """Answer a call from another member, or from this one if it leads.

        Raises:
            KvError: The request's own error, or this member is not the leader.
        """
        registration = self._methods.get(method)
        if registration is None:
            raise KvError(f"no such call: {method}")
        if registration.needs_leader and not self._consensus.node.is_leader:
            raise NotLeaderError
        return await registration.answer(payload)

    async def ask_leader(
        self,
        method: str,
        payload: bytes,
        *,
        should_retry: Callable[[KvError], bool],
        retries_on_leader_change: bool = False,
        with_term: bool = False,
    ) -> bytes:
        """Return the leader's answer, or this member's own if it leads.  Retries until the request timeout.

        Args:
            method: As in ``serve``.
            payload: The request.
            should_retry: Whether the call may be repeated after an error.
            retries_on_leader_change: When the leader changes, ask the new one at once.
            with_term: Send this member's term, and take the answer only in that term.  The leader can then
                count this member as if it had answered a heartbeat after the call.
        Raises:
            KvError: The request's own error, or no leader answered in time.
        """
        consensus = self._consensus
        now_s = asyncio.get_running_loop().time
        deadline_s = now_s() + self._timeout_s
        while True:
            remaining_s = deadline_s - now_s()
            if remaining_s <= 0:
                raise RequestTimeoutError if consensus.node.leader_id else NoLeaderError
            try:
                if consensus.node.is_leader:
                    return await self.answer(method, payload)
                if self._transport.connected(consensus.node.leader_id):
                    call = self._call_leader(method, payload, remaining_s, with_term)
                    return await (self._until_leader_changes(call) if retries_on_leader_change else call)
            except KvError as error:
                if not should_retry(error):
                    raise
            await asyncio.sleep(min(RETRY_S, remaining_s))

    async def _call_leader(self, method: str, payload: bytes, timeout_s: float, with_term: bool) -> bytes:
        node = self._consensus.node
        if not with_term or (self._transport.feature_level(node.leader_id) or 0) < SHORTCUT_LEVEL:
            return await self._transport.call(node.leader_id, method, payload, timeout_s)
        term = node.term
        payload = _CALLER.pack(node.member_id, term) + payload
        answer = await self._transport.call(node.leader_id, method + _WITH_TERM, payload, timeout_s)
        if node.term != term:
            raise NotLeaderError
        return answer

    async def _until_leader_changes(self, call: Coroutine[Any, Any, bytes]) -> bytes:
        """Return the current leader's answer, but stop waiting when the leader changes.

        A leader that is frozen or cut off keeps its connection and never answers.

        Raises:
            KvError: The request's own error, or the leader has changed.
        """
        loop = asyncio.get_running_loop()
        call_task = loop.create_task(call)
        changed: asyncio.Future[None] = loop.create_future()

        def leader_changed() -> None:
            if not changed.done():
                changed.set_result(None)

        unsubscribe = self._consensus.on_leader_change(leader_changed)
        try:
            await asyncio.wait((call_task, changed), return_when=asyncio.FIRST_COMPLETED)
            if not call_task.done():
                raise NotLeaderError
            return call_task.result()
        finally:
            unsubscribe()
            call_task.cancel()


def is_unavailable(error: KvError) -> bool:
    """Return whether the call is worth a retry, because its target was unreachable or not the leader.

    The failed call may still have taken effect, so use this only for idempotent calls.
    """
    return error.code in (StatusCode.UNAVAILABLE, StatusCode.FAILED_PRECONDITION)
