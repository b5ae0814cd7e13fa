"""The connection to one endpoint.  If it can't be established, the error says why."""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from math import inf
from typing import Any, Final
from weakref import WeakKeyDictionary

import grpc
from grpc import aio
from kvnode.pb import rpc_pb2

from kvclient._base.addresses import Addresses, open_connection
from kvclient._base.real_time import may_be_faked
from kvclient._base.tasks import first_of, in_background, result_of
from kvclient._transport.endpoints import Endpoint
from kvclient._transport.forking import FORKS, check_real_threads, prepare_for_uwsgi
from kvclient._transport.forking.gate import DropStream, Gate
from kvclient._transport.grpc_errors import connect_reason, is_dial_timeout, tls_advice
from kvclient._transport.grpc_noise import hide_spurious_wakeups
from kvclient._transport.options import ConnectionOptions, Traffic, grpc_options
from kvclient.errors import ClientClosedError, ConnectionFailedError
from kvclient.methods import STATUS, Method, Req, Resp
from kvclient.tls import TlsConfig, channel_security, reads_certificate_first
from kvclient.tokens import token_metadata

__all__ = ["Connection", "call_once", "is_cancelled"]

# An endpoint that has not answered within the dial timeout gets this long to accept a TCP connection.  A call
# whose time runs out while it connects ends up to this much late.
_PROBE_S: Final = 0.5

# A Service goes on sending a third of all dials to a silent node.  All six dials reach it once in 729 times.
_RIVAL_DIALS: Final = 5
_RIVAL_AFTER_S: Final = 0.5

_READY: Final = grpc.ChannelConnectivity.READY


class Connection:
    """One endpoint's channel.  It is created at the first use, and again after a failure."""

    _traffic = Traffic.CALLS

    def __init__(
        self, endpoint: Endpoint, tls: TlsConfig | None, options: ConnectionOptions, gate: Gate | None = None
    ) -> None:
        self.endpoint = endpoint
        self._gate = gate or Gate()
        self._tls = tls
        self._options = options
        self._dial_timeout_s = options.dial_timeout_s
        self._channel: aio.Channel | None = None
        #: The stubs of ``_channel``, by their path.  A program may call one path with several decoders.
        self._stubs: dict[str, tuple[object, aio.UnaryUnaryMultiCallable[Any, Any]]] = {}
        self._channel_lock = asyncio.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        #: The number of users of each channel.  A replaced channel stays open until its last user is done.
        self._users: dict[aio.Channel, int] = {}
        #: The open streams, each with the value of ``dials`` at its start.
        self._streams: dict[DropStream, int] = {}
        #: The state of the TLS files that the channel was made with.
        self.tls_stamp: object = None
        self.is_closed = False
        #: Opens a blocking channel with the current channel's settings.
        self.open_blocking: Callable[[], grpc.Channel] | None = None
        #: Counts the attempts to connect.  After each one, another process may be behind the endpoint.
        self.dials = 0
        self._examination: asyncio.Task[None] | None = None
        #: Whether the next dial gets rivals if it is slow.  Without cause, they would burden a busy member.
        self.may_dial_silent_node = False
        #: Whether channels are made for downloads until one connects, since data may have delayed a ping.
        self.may_have_slow_link = False
        self._addresses = Addresses(endpoint.target)
        #: The addresses that a channel has in place of the endpoint's name.
        self._pinned = WeakKeyDictionary[aio.Channel, str]()

    @property
    def is_ready(self) -> bool:
        """Whether the channel is connected.  Safe to read from any thread."""
        channel = self._channel
        return channel is not None and channel.get_state() is _READY

    async def call(self, method: Method[Req, Resp], request: Req, deadline_s: float, token: str) -> Resp:
        """Send one request.  Raises AioRpcError, or the errors of `use`."""
        loop, gate = asyncio.get_running_loop(), self._gate
        if FORKS.is_broken or self._loop is not loop or not (self.is_ready and gate.try_enter()):
            async with self.use(deadline_s) as channel:
                return await call_once(channel, method, request, deadline_s - loop.time(), token)
        # Fast path for a ready channel: `use`, inlined without its generator, lock and timer.
        assert self._channel is not None
        channel = self._channel
        self._users[channel] = self._users.get(channel, 0) + 1
        try:
            cached = self._stubs.get(method.path)
            if cached is None or cached[0] is not method:
                cached = self._stubs[method.path] = method, _stub(channel, method)
            response: Resp = await _invoke(cached[1], request, deadline_s - loop.time(), token)
            return response
        except (Exception, asyncio.CancelledError):
            self._raise_if_closed()
            raise
        finally:
            gate.leave()
            await self._release(channel)

    @asynccontextmanager
    async def use(
        self, deadline_s: float = inf, drop: DropStream | None = None
    ) -> AsyncIterator[aio.Channel]:
        """Return a connected channel.  A fork waits until the use has ended, or ends it with ``drop``.

        Raises:
            ConnectionFailedError: There was no connection by ``deadline_s`` or within the dial timeout.
            ClientClosedError: The connection was closed, before or during the use.
        """
        FORKS.check()
        if self._loop is not asyncio.get_running_loop():
            await self._adopt_loop()
        gate = self._gate
        await gate.enter()
        is_stream = False
        try:
            try:
                async with asyncio.timeout_at(deadline_s):
                    channel = await self._current_channel()
            except TimeoutError:
                reason = "no connection in time" if self.dials else "it sent no certificate in time"
                raise ConnectionFailedError([(self.endpoint.text, reason)]) from None
            # Count this use before the first await, so that no other call replaces the channel.
            self._users[channel] = self._users.get(channel, 0) + 1
            try:
                if channel.get_state(try_to_connect=True) is not _READY:
                    await self._dial(channel, deadline_s)
                    self.may_have_slow_link = False
                if drop is not None:
                    self._streams[drop] = self.dials
                if drop is not None and gate.is_guarded:
                    is_stream = True
                    gate.streams.add(drop)
                    gate.leave()
                yield channel
            except (Exception, asyncio.CancelledError):
                self._raise_if_closed()
                raise
            finally:
                if drop is not None:
                    self._streams.pop(drop, None)
                await self._release(channel)
        finally:
            if is_stream:
                gate.streams.discard(drop)
            else:
                gate.leave()

    def use_for(
        self, traffic: Traffic, token: str, deadline_s: float = inf
    ) -> AbstractAsyncContextManager[aio.Channel]:
        """Like `use`, for bulk data.  Here, that shares the one channel; see `bulk`."""
        return self.use(deadline_s)

    def leave_cluster(self, *, keeps_channel: bool) -> None:
        """Give up all that may lead to the cluster which the client has left: addresses, channels, streams.

        Running calls finish.  With ``keeps_channel``, the last dial has reached the new cluster.
        """
        self._addresses = Addresses(self.endpoint.target)
        streams = [drop for drop, dials in self._streams.items() if not keeps_channel or dials < self.dials]
        self.dials += 1  # This retires the second channels.
        if keeps_channel and self._may_pin():
            self._addresses.refresh()
        if not keeps_channel and (channel := self._channel) is not None:
            self._users[channel] = self._users.get(channel, 0) + 1
            self._channel = None
            self._stubs.clear()
            in_background(self._release(channel))
        if streams:
            in_background(self._drop_streams(streams))

    def examine(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """If connected, start ``work``, unless earlier work still runs.  Safe to call from any thread."""

        def start() -> None:
            if self.is_ready and (self._examination is None or self._examination.done()):
                self._examination = in_background(work())

        if self._loop is not None and not FORKS.is_broken:
            with suppress(RuntimeError):  # The loop has ended.
                self._loop.call_soon_threadsafe(start)

    async def passes(self, check: Callable[[aio.Channel], Awaitable[bool]]) -> bool:
        async with self.use() as channel:
            return await check(channel)

    async def replace_if(self, check: Callable[[aio.Channel], Awaitable[bool]]) -> bool:
        """Connect anew, and if that channel passes, move new calls and all streams to it."""
        is_replaced = await self.passes(partial(self._try_new_channel, check))
        if is_replaced:
            await self._drop_streams(list(self._streams))
        return is_replaced

    async def _drop_streams(self, streams: list[DropStream]) -> None:
        for drop in streams:
            await self._gate.until_interruptible()
            if drop in self._streams:
                await drop()

    async def _try_new_channel(
        self, check: Callable[[aio.Channel], Awaitable[bool]], old: aio.Channel
    ) -> bool:
        tls_stamp = _tls_files_stamp(self._tls)
        channel = await self._open_channel()
        self._users[channel] = 1
        try:
            if await check(channel) and self._channel is old:
                self._channel, self.tls_stamp = channel, tls_stamp
                self._stubs.clear()
                self.dials += 1
            return self._channel is channel
        finally:
            await self._release(channel)

    async def close(self) -> None:
        self.is_closed = True
        if self._examination is not None and not self._examination.get_loop().is_closed():
            self._examination.cancel()
        await self.disconnect()
        # When an old grpcio closes a channel, it lets the reads of its streams wait forever.
        while self._streams and not FORKS.is_broken:
            await self._streams.popitem()[0]()

    async def disconnect(self) -> None:
        """Close the channel.  The next use opens a new one."""
        if not FORKS.is_broken:
            current, self._channel = self._channel, None
            self._stubs.clear()
            for channel in {current, *self._users}:
                await _close(channel)

    def has_newer_files(self, tls_stamp: object) -> bool:
        return tls_stamp is not None and _tls_files_stamp(self._tls) not in (None, tls_stamp)

    def _raise_if_closed(self) -> None:
        """If closed, raise `ClientClosedError` in place of grpc's CancelledError or other error."""
        if self.is_closed and not is_cancelled():
            raise ClientClosedError from None

    async def _release(self, channel: aio.Channel) -> None:
        self._users[channel] -= 1
        if not self._users[channel]:
            del self._users[channel]
            if channel is not self._channel:
                await _close(channel)

    async def _adopt_loop(self) -> None:
        """Move to the running event loop.  This disconnects, because a channel works only in its own loop."""
        if self._loop is not None and self._loop.is_running():
            raise RuntimeError(
                "this client is in use by the event loop of another thread."
                " Give each loop its own client, or share a kvclient.sync.Client"
            )
        self._loop, self._channel_lock = asyncio.get_running_loop(), asyncio.Lock()
        await self.disconnect()

    async def _current_channel(self) -> aio.Channel:
        async with self._channel_lock:
            channel = await self._usable_channel()
            if self.may_dial_silent_node and channel.get_state() is not _READY:
                self.may_dial_silent_node = False
                return await self._race(channel)
            return channel

    async def _usable_channel(self) -> aio.Channel:
        has_moved = self._channel is not None and await self._has_moved(self._channel)
        channel = self._channel
        if channel is not None:
            if not (has_moved or self._should_replace(channel)):
                return channel
            self._channel = None
            self._stubs.clear()
            if channel not in self._users:
                await _close(channel)
        check_real_threads()
        prepare_for_uwsgi()
        hide_spurious_wakeups()
        self.tls_stamp = _tls_files_stamp(self._tls)
        channel = self._channel = await self._open_channel()
        return channel

    async def _race(self, channel: aio.Channel) -> aio.Channel:
        """Open more and more channels.  Keep the first that connects, or else the newest."""
        self.dials += 1
        rivals: list[aio.Channel] = []
        async with AsyncExitStack() as stack:
            stack.callback(self._raise_if_closed)
            for _ in range(_RIVAL_DIALS):
                rivals.append(channel)
                self._users[channel] = self._users.get(channel, 0) + 1
                stack.push_async_callback(self._release, channel)
                if winner := await first_of(*map(_connected, rivals), asyncio.sleep(_RIVAL_AFTER_S)):
                    channel = winner
                    break
                channel = await self._open_channel()
            former, self._channel = self._channel, channel
            self._stubs.clear()
            if former not in self._users:  # `replace_if` has found one meanwhile.
                await _close(former)
        return channel

    async def _open_channel(self, second: Traffic | None = None) -> aio.Channel:
        """Open a channel that may become the current one, or a ``second`` one beside it."""
        addresses = None
        if second is not None:  # It asks no name server, so that it goes where the current channel has gone.
            addresses = (self._channel and self._pinned.get(self._channel)) or self._addresses.known
        elif self._may_pin() and await self._addresses.target():
            addresses = self._addresses.known  # The client may have left their cluster during the wait.
        traffic = second or (Traffic.DOWNLOAD if self.may_have_slow_link else self._traffic)
        channel, open_blocking = await self._new_channel(addresses, traffic)
        if second is None:
            self.open_blocking = open_blocking
        if addresses:
            self._pinned[channel] = addresses
        FORKS.has_connected = True
        if self.is_closed:
            await channel.close()
            raise ClientClosedError
        FORKS.channels.add(channel)
        if not self._gate.is_guarded:
            FORKS.unguarded.add(channel)
        return channel

    def _may_pin(self) -> bool:
        # With a tunnel, the name may lead nowhere.  A certificate that must be read first is found by name.
        return not self._options.tunnel and not (
            self.endpoint.is_secure
            and reads_certificate_first(self._tls or TlsConfig(), self.endpoint.target)
        )

    async def _has_moved(self, channel: aio.Channel) -> bool:
        """Whether grpc would connect again to addresses that the name server has replaced."""
        if channel.get_state() is not grpc.ChannelConnectivity.IDLE:
            return False
        if channel not in self._pinned:
            if self._may_pin():
                self._addresses.refresh()  # grpc asks for the name too, and may get a new address.
            return False
        return await self._addresses.target() not in (None, self._pinned[channel])

    def _should_replace(self, channel: aio.Channel) -> bool:
        state = channel.get_state()
        if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            return True  # It waits for its backoff before it connects again; a new one connects at once.
        # grpc would connect again with the old options or certificates.
        if state is grpc.ChannelConnectivity.IDLE and self.may_have_slow_link:
            return True
        return state is not _READY and self.has_newer_files(self.tls_stamp)

    async def _new_channel(
        self, addresses: str | None, traffic: Traffic
    ) -> tuple[aio.Channel, Callable[[], grpc.Channel]]:
        """Return a channel, and a function that opens a blocking one like it."""
        settings = self._options
        options = grpc_options(settings, traffic)
        direct_target = self.endpoint.target
        target = (settings.tunnel and settings.tunnel.local_address(direct_target)) or direct_target
        authority = ("grpc.default_authority", direct_target)  # a service mesh routes by it
        names = [] if target == direct_target else [authority]
        tls, credentials = self._tls or TlsConfig(), None
        if self.endpoint.is_secure:
            try:
                credentials, names = await channel_security(tls, target, self._dial_timeout_s)
            except ValueError as error:
                # The files may be in the middle of a renewal, so a later attempt can succeed.
                raise ConnectionFailedError([(self.endpoint.text, str(error))]) from None
            if target != direct_target and not names:
                names = [("grpc.ssl_target_name_override", direct_target.rpartition(":")[0])]

        def route(pinned: str | None) -> tuple[str, list[tuple[str, str | int]]]:
            return (pinned, [*options, authority]) if pinned else (target, [*options, *names])

        def open_blocking() -> grpc.Channel:
            to, its_options = route(addresses or self._addresses.known)
            if credentials is None:
                return grpc.insecure_channel(to, its_options)
            return grpc.secure_channel(
                to, credentials if tls.skips_verification else tls.credentials(), its_options
            )

        to, its_options = route(addresses)
        if credentials is None:
            return aio.insecure_channel(to, options=its_options), open_blocking
        return aio.secure_channel(to, credentials, options=its_options), open_blocking

    async def _dial(self, channel: aio.Channel, deadline_s: float) -> None:
        self.dials += 1
        remaining_s = deadline_s - asyncio.get_running_loop().time()
        timeout_s = min(self._dial_timeout_s, max(remaining_s, 0.0))
        try:
            async with asyncio.timeout(timeout_s):
                while True:
                    state = channel.get_state(try_to_connect=True)
                    if state is _READY:
                        return
                    if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                        break
                    await channel.wait_for_state_change(state)
        except TimeoutError:
            pass
        else:
            details = await self._failure_details(channel)
            if details is None:
                return
            # grpc's timer has the same length as ours, and the message must not depend on which one wins.
            if not is_dial_timeout(details):
                advice = tls_advice(details, self.endpoint, self._tls)
                reason = self._tunnel_failure() or connect_reason(details) + advice
                raise ConnectionFailedError([(self.endpoint.text, reason)])
            timeout_s = self._dial_timeout_s
        reason = f"no connection within {round(timeout_s, 2):g} s"
        if failure := self._tunnel_failure():
            reason = failure
        elif await self._is_listening():
            reason = (
                f"no answer within {round(timeout_s, 2):g} s, though it accepts connections."
                " A starting member answers only when most members of its cluster are running"
            )
        raise ConnectionFailedError([(self.endpoint.text, reason)])

    def _tunnel_failure(self) -> str:
        tunnel = self._options.tunnel
        return tunnel.failure(self.endpoint.target) if tunnel else ""

    async def _is_listening(self) -> bool:
        """Return whether the endpoint accepts TCP connections, which it does before it answers any."""
        if (tunnel := self._options.tunnel) and tunnel.local_address(self.endpoint.target):
            return False  # its own name may lead nowhere
        try:
            async with asyncio.timeout(_PROBE_S):
                writer = await open_connection(self.endpoint.target)
        except (OSError, ValueError):  # ValueError: a Unix socket has no port
            return False
        writer.close()
        return True

    async def _failure_details(self, channel: aio.Channel) -> str | None:
        """Return grpc's reason for the failure; None if the channel connects after all.

        grpc only reports the reason as the error of a call.
        """
        try:
            await call_once(channel, STATUS, rpc_pb2.StatusRequest(), self._dial_timeout_s)
        except aio.AioRpcError as error:
            if error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                return error.details() or ""
        return None


async def call_once(
    channel: aio.Channel,
    method: Method[Req, Resp],
    request: Req,
    timeout_s: float,
    token: str = "",
    *more: tuple[str, str],
) -> Resp:
    """Send one request.  Raises AioRpcError."""
    return await _invoke(_stub(channel, method), request, timeout_s, token, *more)


def _stub(channel: aio.Channel, method: Method[Req, Resp]) -> "aio.UnaryUnaryMultiCallable[Req, Resp]":
    return channel.unary_unary(method.path, method.serialize, method.deserialize)


async def _invoke(
    stub: "aio.UnaryUnaryMultiCallable[Req, Resp]",
    request: Req,
    timeout_s: float,
    token: str,
    *more: tuple[str, str],
) -> Resp:
    limit_s = None if timeout_s == inf else max(timeout_s, 0.001)
    # grpc computes its deadline with `time.time`, but compares it with the real clock.  So use our own timer
    # if a test may fake the time.
    own_limit_s, grpc_limit_s = (limit_s, None) if may_be_faked() else (None, limit_s)
    call = stub(
        request,
        timeout=grpc_limit_s,
        metadata=aio.Metadata(*token_metadata(token), *more) if token or more else None,
    )
    try:
        if own_limit_s is None:
            return await result_of(call)
        async with asyncio.timeout(own_limit_s):
            return await result_of(call)
    except TimeoutError:
        call.cancel()
        code = grpc.StatusCode.DEADLINE_EXCEEDED
        raise aio.AioRpcError(code, aio.Metadata(), aio.Metadata(), "Deadline Exceeded", None) from None
    except BaseException:
        call.cancel()
        raise


async def _connected(channel: aio.Channel) -> aio.Channel | None:
    await channel.channel_ready()
    return channel


async def _close(channel: aio.Channel | None) -> None:
    if channel is not None and not FORKS.is_broken:
        FORKS.unguarded.discard(channel)
        FORKS.channels.discard(channel)
        await channel.close()


def _tls_files_stamp(tls: TlsConfig | None) -> object:
    """Return a value that changes when one of the files is replaced."""
    paths = [path for path in (tls.ca_file, tls.cert_file, tls.key_file) if path] if tls else []
    try:
        return [(file.st_mtime_ns, file.st_size, file.st_ino) for file in map(os.stat, paths)]
    except OSError:
        return None


def is_cancelled() -> bool:
    """Return whether somebody cancels the running task.  grpc raises CancelledError in other cases too."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
