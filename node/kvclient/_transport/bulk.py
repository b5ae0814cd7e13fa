"""Gives large requests and long downloads a second channel to their endpoint.

The first channel is quick to give up on a silent member, and mistakes bulk data for silence (see `Traffic`).
The name or a load balancer may lead elsewhere by now, perhaps to a member that is cut off.  So a second
channel must reach the same member as the first, or one of the same cluster that answers a linearizable read.
Its data is then at least as new as all earlier answers.  Without such a channel, the first carries the data.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from math import inf
from typing import Final

from grpc import ChannelConnectivity, StatusCode, aio
from kvnode.pb import rpc_pb2

from kvclient._transport.channel import Connection, call_once
from kvclient._transport.grpc_errors import blames_endpoint, error_from_rpc, missed_ping, went_silent
from kvclient._transport.identity import cluster_id_of, may_be_same, member_id_of
from kvclient._transport.options import Traffic
from kvclient.errors import ConnectionFailedError
from kvclient.methods import MEMBER_LIST

__all__ = ["BulkConnection"]

#: The pause after a second channel has failed to open, so that not every large request waits for a dial.
_PAUSE_S: Final = 10.0
#: Behind a Service, the next dial may reach a better member.
_DIALS: Final = 3
#: A member that needs longer for a linearizable read is passed over.
_PROBE_S: Final = 1.0


class BulkConnection(Connection):
    """Each download gets a channel of its own.  Large requests share one."""

    _upload: aio.Channel | None = None
    #: The value of ``dials`` at the last attempt to open ``_upload``.
    _upload_dials = -1
    _paused_until_s = -inf
    _upload_lock: asyncio.Lock | None = None

    @asynccontextmanager
    async def use_for(
        self, traffic: Traffic, token: str, deadline_s: float = inf
    ) -> AsyncIterator[aio.Channel]:
        async with self.use(deadline_s) as first:
            try:
                async with asyncio.timeout_at(deadline_s):
                    if traffic is Traffic.UPLOAD:
                        second = await self._upload_channel(first, token, deadline_s)
                    else:
                        second = await self._open_second(first, traffic, token, deadline_s)
            except TimeoutError:
                raise ConnectionFailedError([(self.endpoint.text, "no answer within the timeout")]) from None
            try:
                yield second or first
            except (aio.AioRpcError, asyncio.CancelledError) as error:
                # This channel doesn't notice a dead member by itself.
                if second is self._upload and (
                    not isinstance(error, aio.AioRpcError) or blames_endpoint(error_from_rpc(error, ""))
                ):
                    await self._drop_upload()
                raise
            finally:
                if second is not None:
                    await self._release(second)

    async def disconnect(self) -> None:
        await super().disconnect()
        self._upload_lock = None  # The next use may be in another event loop.
        await self._drop_upload()

    async def _upload_channel(self, first: aio.Channel, token: str, deadline_s: float) -> aio.Channel | None:
        """Return the shared channel, which the caller must release."""
        now = asyncio.get_running_loop().time
        self._upload_lock = self._upload_lock or asyncio.Lock()
        async with self._upload_lock:
            if self._upload_dials != self.dials:
                self._upload_dials, self._paused_until_s = self.dials, -inf
                await self._drop_upload()
            if self._upload is not None and self._upload.get_state() is not ChannelConnectivity.READY:
                await self._drop_upload()
            if self._upload is None and now() >= self._paused_until_s:
                self._upload = await self._open_second(first, Traffic.UPLOAD, token, deadline_s)
                if self._upload is None:
                    self._paused_until_s = now() + _PAUSE_S
            if self._upload is not None:
                self._users[self._upload] += 1
            return self._upload

    async def _drop_upload(self) -> None:
        channel, self._upload = self._upload, None
        if channel is not None:
            await self._release(channel)

    async def _open_second(
        self, first: aio.Channel, traffic: Traffic, token: str, deadline_s: float
    ) -> aio.Channel | None:
        """Return a connected channel, which the caller must release.

        The first channel is asked first.  It waits for a member that only stalls, and soon finds a dead one.
        """
        try:
            wanted = await _identify(first, token, inf if traffic is Traffic.UPLOAD else self._dial_timeout_s)
        except aio.AioRpcError as failure:
            if traffic is Traffic.UPLOAD and token and failure.code() is StatusCode.UNAUTHENTICATED:
                raise  # The request would be refused too.  The caller logs in again, and then comes back.
            error = error_from_rpc(failure, self.endpoint.text)
            if went_silent(error) or missed_ping(error) or first.get_state() is not ChannelConnectivity.READY:
                self.may_dial_silent_node |= went_silent(error)
                reason = f"{error.text}. {error.advice}" if error.advice else error.text
                raise ConnectionFailedError([(self.endpoint.text, reason)]) from None
            return None
        now = asyncio.get_running_loop().time
        # Leave half of the time for the first channel to carry the request.
        give_up_s = now() + min(self._dial_timeout_s, (deadline_s - now()) / 2)
        with suppress(aio.AioRpcError, ConnectionFailedError):
            for _ in range(_DIALS):
                async with AsyncExitStack() as stack:
                    channel = await self._open_channel(traffic)
                    self._users[channel] = 1
                    stack.push_async_callback(self._release, channel)
                    found = await _identify(channel, token, give_up_s - now())
                    if not may_be_same(cluster_id_of(wanted), cluster_id_of(found)):
                        break
                    is_same_member = member_id_of(found) == member_id_of(wanted)
                    if is_same_member or await _is_current(channel, token, min(_PROBE_S, give_up_s - now())):
                        stack.pop_all()
                        return channel
        return None


async def _identify(channel: aio.Channel, token: str, timeout_s: float) -> rpc_pb2.MemberListResponse | None:
    """Return an answer whose header names the member.  That needs no quorum."""
    try:
        return await call_once(channel, MEMBER_LIST, rpc_pb2.MemberListRequest(), timeout_s, token)
    except aio.AioRpcError as error:
        if error.code() is StatusCode.UNIMPLEMENTED:
            return None
        raise


async def _is_current(channel: aio.Channel, token: str, timeout_s: float) -> bool:
    request = rpc_pb2.MemberListRequest(linearizable=True)
    try:
        await call_once(channel, MEMBER_LIST, request, timeout_s, token, ("hasleader", "true"))
    except aio.AioRpcError:
        return False
    return True
