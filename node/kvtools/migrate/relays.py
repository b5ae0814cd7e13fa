"""Keeps a stream open from `kvctl migrate` to each member of a standby cluster.

A standby copies another cluster, its source.  Its members use these streams to forward client requests to the
source.  `kvctl migrate` (the follower) sends back the source's answers, and its own status reports.
"""

import asyncio
import logging
from collections import deque
from contextlib import AsyncExitStack, suppress
from typing import Final

from grpc import aio
from kvclient._services.client import Client
from kvclient._transport.connection import error_from_rpc
from kvclient.errors import KvClientError
from kvclient.methods import MEMBER_LIST
from kvclient.tokens import token_metadata
from kvnode.pb.follow_pb2 import RelayAnswer, RelayCall, RelayRequest, RelayResponse
from kvnode.pb.rpc_pb2 import MemberListRequest

from kvtools.migrate.forwarding import Forwarder
from kvtools.migrate.steps import PART_BYTES

__all__ = ["Relays"]

_PATH: Final = "/kvcluster.Follow/Relay"
#: Members limit the size of a message, so a larger answer is sent in parts.
_PIECE_BYTES: Final = PART_BYTES // 2
_RETRY_S: Final = 0.2
_MEMBER_LIST_INTERVAL_S: Final = 2.0
_LEAVE_TIMEOUT_S: Final = 8.0

_Call = aio.StreamStreamCall[RelayRequest, RelayResponse]

log = logging.getLogger(__name__)


class _Outbox:
    """The report and the answers that wait to be sent to one member."""

    def __init__(self, report: RelayRequest) -> None:
        self.report: RelayRequest | None = report
        self.answers: deque[RelayAnswer] = deque()
        self.is_due = asyncio.Event()
        self.is_due.set()
        self.has_ended = asyncio.Event()

    def take(self) -> RelayRequest:
        """Return the next message."""
        message = RelayRequest()
        if self.report is not None:
            message.CopyFrom(self.report)
        self.report = None
        size_bytes = 0
        while self.answers and size_bytes < _PIECE_BYTES:
            message.answers.append(answer := self.answers.popleft())
            size_bytes += answer.ByteSize()
        if not self.answers:
            self.is_due.clear()
        return message


class Relays:
    """The streams to the cluster's endpoints, and to the client URLs that its members advertise."""

    def __init__(self, target: Client, forwarder: Forwarder, follower: int) -> None:
        self._target = target
        self._forwarder = forwarder
        self._follower = follower
        self._outboxes: set[_Outbox] = set()
        self._calls: set[asyncio.Task[None]] = set()
        self._is_leaving = self.has_rival = False

    async def run(self) -> None:
        tasks: dict[str, asyncio.Task[None]] = {}
        urls = set(self._target.endpoints)
        async with asyncio.TaskGroup() as group:
            try:
                while True:
                    with suppress(KvClientError):
                        members = (await self._target.call(MEMBER_LIST, MemberListRequest())).members
                        urls = {
                            *self._target.endpoints,
                            *(url for member in members for url in member.clientURLs),
                        }
                    for url in tasks.keys() - urls:
                        tasks.pop(url).cancel()
                    tasks |= {
                        url: group.create_task(self._keep_connected(url)) for url in urls - tasks.keys()
                    }
                    await asyncio.sleep(_MEMBER_LIST_INTERVAL_S)
            finally:
                for call in self._calls:
                    call.cancel()

    def report(self, source_revision: int = 0) -> None:
        """Send the source's revision and any problem to all members."""
        for outbox in self._outboxes:
            outbox.report = self._report(source_revision)
            outbox.is_due.set()

    async def leave(self) -> None:
        """Tell the members to send no more calls, and wait until the pending ones are answered."""
        self._is_leaving = True
        self.report()
        with suppress(TimeoutError):
            async with asyncio.timeout(_LEAVE_TIMEOUT_S):
                for outbox in list(self._outboxes):
                    await outbox.has_ended.wait()

    def _report(self, source_revision: int) -> RelayRequest:
        return RelayRequest(
            follower=self._follower,
            source_revision=source_revision,
            problem=self._forwarder.problem,
            is_leaving=self._is_leaving,
            # Whether the source's writes can be blocked without an alarm, which fails its health probes.
            spares_probes=self._forwarder.spares_probes,
            # Whether another standby has blocked the source's writes in order to take over.
            has_rival=self.has_rival,
            clock_ms=round(asyncio.get_running_loop().time() * 1000),
        )

    async def _keep_connected(self, url: str) -> None:
        tokens = self._target.tokens
        token = ""
        last_error = ""
        while not self._is_leaving:
            try:
                token = await tokens.current()
                await self._serve(url, token)
            except (KvClientError, ValueError) as error:  # ValueError: the URL is of no use to this client
                with suppress(KvClientError):
                    if isinstance(error, KvClientError) and await tokens.renewed_after(error, token):
                        last_error = str(error)
                if str(error) != last_error:
                    log.warning("no stream to the member at %s: %s", url, error)
                last_error = str(error)
            await asyncio.sleep(_RETRY_S)

    async def _serve(self, url: str, token: str) -> None:
        async with AsyncExitStack() as stack:
            channel, _ = await stack.enter_async_context(self._target.open_channel(url))
            open_call = channel.stream_stream(_PATH, RelayRequest.SerializeToString, RelayResponse.FromString)
            call: _Call = open_call(  # type: ignore[assignment]
                metadata=aio.Metadata(*token_metadata(token))
            )
            stack.callback(call.cancel)
            outbox = _Outbox(self._report(0))
            self._outboxes.add(outbox)
            stack.callback(outbox.has_ended.set)
            stack.callback(self._outboxes.discard, outbox)
            stack.callback(asyncio.create_task(_send(call, outbox)).cancel)
            try:
                while isinstance(message := await call.read(), RelayResponse):
                    for relay_call in message.calls:
                        task = asyncio.create_task(self._answer(relay_call, outbox))
                        self._calls.add(task)
                        task.add_done_callback(self._calls.discard)
            except aio.AioRpcError as error:
                raise error_from_rpc(error, url) from None

    async def _answer(self, call: RelayCall, outbox: _Outbox) -> None:
        answer = await self._forwarder.answer(call)
        response = answer.response
        last_part_start = max(len(response) - 1, 0) // _PIECE_BYTES * _PIECE_BYTES
        for start in range(0, last_part_start, _PIECE_BYTES):
            part = response[start : start + _PIECE_BYTES]
            outbox.answers.append(RelayAnswer(id=answer.id, response=part, has_more=True))
        answer.response = response[last_part_start:]
        outbox.answers.append(answer)
        outbox.is_due.set()


async def _send(call: _Call, outbox: _Outbox) -> None:
    with suppress(aio.AioRpcError, asyncio.InvalidStateError):  # `_serve` gets the error when it reads
        while True:
            await outbox.is_due.wait()
            await call.write(outbox.take())
