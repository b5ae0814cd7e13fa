"""Chooses an endpoint for each call, and retries the call where that is safe.

A request is only sent over an established connection, so "could not connect" always means "was not sent".
A request that was not sent, or that the server refused before proposing it, goes to the next endpoint.
A write that was sent but got no clear response is not retried, and its error says so
(`KvClientError.is_maybe_applied`).  Reads may always be retried.  `rounds` makes each pass over the
endpoints, and later calls start with the member that has answered.

A client talks to one cluster at a time.  Once another cluster has answered, it gives up every older
connection and remembered address.

"The Secret" is a mounted Kubernetes Secret with endpoints and credentials, which may change at run time.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from copy import deepcopy
from functools import partial
from math import inf
from typing import Final, NoReturn, TypeVar

from google.protobuf.message import Message
from grpc import aio
from kvnode.backoff import Backoff
from kvnode.pb.rpc_pb2 import RangeRequest
from kvnode.status import StatusCode

from kvclient._base.receipt_keys import NESTED_RECEIPTS
from kvclient._base.tasks import Releases
from kvclient._transport.bulk import BulkConnection
from kvclient._transport.channel import Connection, call_once
from kvclient._transport.endpoints import Endpoint, parse_endpoint
from kvclient._transport.environment import FollowedSecret
from kvclient._transport.forking.gate import DropStream, Gate
from kvclient._transport.grpc_errors import (
    blames_endpoint,
    error_from_rpc,
    error_of_call,
    missed_ping,
    went_silent,
)
from kvclient._transport.hedge import HedgeTimer
from kvclient._transport.identity import cluster_id_of
from kvclient._transport.namespace import absolute, relative
from kvclient._transport.options import ConnectionOptions, Traffic, tcp_timeout_s
from kvclient._transport.redial import Redials, leave_if_sick
from kvclient._transport.refusals import DENIED, Denials, certificate_user, login_advice
from kvclient._transport.relocation import LOOK_S, StreamMover, is_fenced
from kvclient._transport.rounds import Round, may_repeat
from kvclient.errors import ConnectionFailedError, KvClientError, was_refused, without_frames
from kvclient.keys import as_text
from kvclient.methods import AUTHENTICATE, HISTORY_STATUS, Method
from kvclient.tls import TlsConfig
from kvclient.tokens import Credentials, Tokens

__all__ = ["LARGE_REQUEST_BYTES", "ConnectionOptions", "Connections", "error_from_rpc", "error_of_call"]

Req = TypeVar("Req", bound=Message)
Resp = TypeVar("Resp", bound=Message)

# If a member has not answered a read for this long, a second one is asked too.  The time is longer than
# normal answers take, even from a healthy member that waits for an election.
_HEDGE_AFTER_S: Final = 1.0

# While users and roles are being changed, a new token may be outdated before it is used.
_TOKEN_RENEWALS: Final = 3

# A denied call may spend this share of its timeout on finding out what the user may use.
_ADVICE_SHARE: Final = 0.25

# A larger request may not fit into the first receive window of a member's kernel, which is 64 kB on Linux.
LARGE_REQUEST_BYTES: Final = 60_000

_CALLS_OF_A_STARTING_WATCH: Final = (AUTHENTICATE.path, HISTORY_STATUS.path)

_FIRST_BACKOFF_S: Final = 0.05
_MAX_BACKOFF_S: Final = 0.5


class Connections:
    """All endpoints of one client.  Calls go to the same endpoint until it fails."""

    reconnects = True
    #: How many times the client was reopened after `close`.  Streams from before that must not reconnect.
    restarts = 0

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        tls: TlsConfig | None,
        *,
        timeout_s: float,
        options: ConnectionOptions,
        credentials: Credentials | None = None,
        prefix: bytes = b"",
    ) -> None:
        self.timeout_s = timeout_s
        #: Callers' keys are relative to this; see `namespace`.
        self.prefix = prefix
        self._endpoints = endpoints
        self._credentials = credentials
        self._tls = tls
        self._options = options
        self._current = 0
        self._secret: FollowedSecret | None = None
        self._next_poll_s = -inf
        #: The user in the Secret's certificate, when it was last read.
        self._certificate_user = ""
        self.reset()

    def follow(self, secret: FollowedSecret) -> None:
        """Read the Secret again before each login, if no endpoint connects, and every second of use."""
        self._secret = secret
        self._certificate_user = certificate_user(self._tls.cert_file if self._tls else None)
        self.reset()

    def reset(self) -> None:
        """Discard all state that is tied to an event loop, as a forked child must."""
        self.gate = Gate()
        self.releases = Releases()
        self._denials = Denials(self._with_retries)
        self._hedge_timer: HedgeTimer | None = None
        #: For the key of each active `Registration`: its lease, and the callback for a new value.
        self.registered: dict[bytes, tuple[int, Callable[[bytes], None]]] = {}
        self._watch_starts: set[asyncio.Future[None]] = set()
        latest_credentials = None if self._secret is None else self._secret.credentials
        self.tokens = Tokens(
            self._credentials, lambda request: self.unary(AUTHENTICATE, request), latest_credentials
        )
        self.tokens.has_certificate = self._may_use_certificate()
        self._connections = list(map(self._new_connection, self._endpoints))
        #: The cluster that has answered last; 0 if none has.
        self.cluster_id = 0
        #: How often that has changed.
        self._moves = 0
        # Other endpoints, named by single calls.  Calls without an endpoint never use them.
        self._extra_connections: dict[str, Connection] = {}

    def reopen(self) -> None:
        if self._connections[0].is_closed and self.reconnects:
            self.restarts += 1
            self.reset()

    @property
    def receipts(self) -> str:
        """The prefix for receipts (the bookkeeping keys of ``update``), if they are among the user's keys."""
        named = self._secret.receipts if self._secret else ""
        own = as_text(self.prefix)
        return named.removeprefix(own) if named.startswith(own) else NESTED_RECEIPTS

    @property
    def endpoints(self) -> list[str]:
        return [connection.endpoint.text for connection in self._connections]

    async def close(self) -> None:
        try:
            await self.releases.wait(self.timeout_s)
        finally:
            for connection in [*self._connections, *self._extra_connections.values()]:
                await connection.close()

    async def disconnect(self) -> None:
        """Before a fork, block new calls and close all channels.  Calls reconnect once ``gate`` reopens."""
        await self.gate.close()
        for connection in [*self._connections, *self._extra_connections.values()]:
            await connection.disconnect()

    def named(self, endpoint: str) -> Connection:
        """Return the connection to ``endpoint``, which need not be one of the client's own."""
        for connection in self._connections:
            if connection.endpoint.text == endpoint:
                return connection
        if endpoint not in self._extra_connections:
            parsed = parse_endpoint(endpoint, has_tls=self._tls is not None)
            self._extra_connections[endpoint] = self._new_connection(parsed)
        return self._extra_connections[endpoint]

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "a client can't be pickled, nor can its locks, leases and watches."
            " Pass the endpoints to the other process, and create a Client there"
        )

    def __deepcopy__(self, memo: dict[int, object]) -> "Connections":
        # Without this, `__reduce__` would also refuse to copy a client that has not connected yet.
        copy = memo[id(self)] = object.__new__(Connections)
        vars(copy).update(deepcopy(vars(self), memo))
        return copy

    def call_after(self, start: asyncio.Future[None]) -> None:
        """Make calls wait until a watch has started, so that it sees their writes."""
        self._watch_starts.add(start)
        start.add_done_callback(self._watch_starts.discard)

    async def unary(
        self,
        method: Method[Req, Resp],
        request: Req,
        *,
        timeout_s: float | None = None,
        endpoint: str | None = None,
        is_read: bool | None = None,
    ) -> Resp:
        """Call a method, only on ``endpoint`` if given, otherwise on any endpoint that answers.

        Args:
            timeout_s: For the whole call: connecting, all attempts, and the pauses between them.  A login
                or the start of a watch before the call has the client's own timeout.
            is_read: Overrides the method's own ``is_read``.
        Raises:
            KvClientError: The server's error, or the last failure before the timeout.
        """
        if self._watch_starts and method.path not in _CALLS_OF_A_STARTING_WATCH:
            await asyncio.wait(self._watch_starts)
        sent = absolute(request, self.prefix)
        try:
            return relative(await self._with_retries(method, sent, timeout_s, endpoint, is_read), self.prefix)
        except KvClientError as error:
            await self.explain(error, request, timeout_s)
            raise

    async def explain(self, error: KvClientError, request: Message, timeout_s: float | None = None) -> None:
        """Give ``error`` its advice, if the server has refused the user."""
        if error.advice:  # It comes from the login before the request.
            return
        if error.text == DENIED:
            without_frames(error)  # A fork may happen during the look-up.
            user = self.tokens.user or certificate_user(self._tls.cert_file if self._tls else None)
            patience_s = (timeout_s or self.timeout_s) * _ADVICE_SHARE
            error.advice = await self._denials.advice(user, absolute(request, self.prefix), patience_s)
        else:
            error.advice = login_advice(error, request)

    async def _with_retries(
        self,
        method: Method[Req, Resp],
        request: Req,
        timeout_s: float | None = None,
        endpoint: str | None = None,
        is_read: bool | None = None,
    ) -> Resp:
        loop = asyncio.get_running_loop()
        timeout_s = self.timeout_s if timeout_s is None else timeout_s
        deadline_s = loop.time() + timeout_s
        is_read = method.is_read if is_read is None else is_read
        backoff = Backoff(_FIRST_BACKOFF_S, _MAX_BACKOFF_S)
        server_errors: list[KvClientError] = []
        redials = self._redials(endpoint)
        may_hedge = is_read
        while True:
            order = self._order(endpoint)
            attempt = partial(self._attempt, method, request, deadline_s, is_read, endpoint is not None)
            this_round = Round(attempt, deadline_s, is_read=is_read)
            tls_stamp = order[0].tls_stamp
            try:
                if may_hedge and len(order) > 1:
                    response = await this_round.hedged(order, self._timer(), self._prefer_backup)
                else:
                    response = await this_round.sequential(order)
            except KvClientError as error:
                if (
                    endpoint is None
                    and self._follows_secret
                    and is_fenced(error)
                    and loop.time() + LOOK_S < deadline_s
                ):
                    # A standby cluster seems to have taken over.  Wait for the Secret to get its endpoints.
                    await asyncio.sleep(_MAX_BACKOFF_S)
                    continue
                # The last attempt may have had almost no time left, so the previous error is more useful.
                if server_errors and is_read and error.code is StatusCode.DEADLINE_EXCEEDED:
                    raise server_errors[-1] from error
                raise
            if response is not None:
                return response
            failures = this_round.failures
            if _is_list(request) and any(map(missed_ping, failures)):
                may_hedge = False  # On a slow link, the copies of a large answer only delay each other.
                redials.expect_backlog()
            server_errors = [
                failure for failure in failures if not isinstance(failure, ConnectionFailedError)
            ]
            if not server_errors:
                if endpoint is None and self._reload_endpoints(order):
                    continue
                if order[0].has_newer_files(tls_stamp) and loop.time() < deadline_s:
                    continue  # the connection may have ended just as the call began
                if redials.take_spare(failures, deadline_s) or redials.waits_for_backlog(
                    failures, deadline_s
                ):
                    continue
                redials.raise_unless_starting(failures, backoff.pause_s)
                deadline_s += backoff.pause_s
            elif loop.time() + backoff.pause_s >= deadline_s or (
                endpoint is not None and not was_refused(server_errors[-1].text)
            ):
                raise server_errors[-1]
            await asyncio.sleep(backoff.take_s())

    async def channel(
        self,
        stack: AsyncExitStack,
        endpoint: str | None = None,
        *,
        drop: DropStream | None = None,
        is_download: bool = False,
    ) -> tuple[aio.Channel, str]:
        """Return a channel for a stream, and its endpoint: the first that can be connected.

        The channel is in use until ``stack`` is closed.  Before a fork, ``drop`` must close it.
        A download needs a valid token in `tokens`.

        Raises:
            ConnectionFailedError: No endpoint can be connected.
        """
        redials = self._redials(endpoint)
        while True:
            failures: list[KvClientError] = []
            order = self._order(endpoint)
            for connection in order:
                try:
                    channel = await stack.enter_async_context(
                        connection.use_for(Traffic.DOWNLOAD, self.tokens.known or "")
                        if is_download
                        else connection.use(drop=drop)
                    )
                    if drop is not None and endpoint is None and self._follows_secret:
                        stack.callback(
                            StreamMover(partial(self._is_obsolete, connection), drop, self.gate).cancel
                        )
                    return channel, connection.endpoint.text
                except ConnectionFailedError as error:
                    failures.append(without_frames(error))
            if endpoint is None and self._reload_endpoints(order):
                continue
            if redials.take_spare(failures):
                continue
            redials.raise_unless_starting(failures)
            await asyncio.sleep(_FIRST_BACKOFF_S)

    @property
    def current(self) -> Connection:
        """The connection that the next call uses.  Safe to read from any thread."""
        connections = self._connections
        return connections[self._current % len(connections)]

    def would_repeat(self, error: KvClientError, token: str, *, is_read: bool) -> bool:
        """Whether `unary` makes another attempt after this error."""
        is_switching = self._follows_secret and is_fenced(error)
        return is_switching or may_repeat(error, is_read=is_read) or self.tokens.is_refused(error, token)

    def prefer(self, endpoint: str) -> None:
        """Start the next call with ``endpoint``, if it is one of the client's own."""
        if endpoint in (endpoints := self.endpoints):
            self._current = endpoints.index(endpoint)

    def avoid(self, endpoint: str) -> None:
        """Start the next call with another endpoint, because ``endpoint`` has failed.  See also `redial`."""
        connection = self.current
        if connection.endpoint.text == endpoint:
            self._current = (self._current + 1) % len(self._connections)
            if len(self._connections) == 1:
                connection.examine(partial(leave_if_sick, connection, self.tokens.known or ""))

    def note_failure(self, connection: Connection, error: KvClientError) -> None:
        """Let the next dial of ``connection`` allow for what has ended a call or a stream."""
        if went_silent(error) and self._connections == [connection]:
            connection.may_dial_silent_node = True
        connection.may_have_slow_link |= missed_ping(error)

    def note_cluster(self, connection: Connection, cluster_id: int) -> None:
        """Record which cluster has answered on ``connection``.  If it is another one, follow it."""
        if cluster_id and self.cluster_id not in (0, cluster_id):
            self._moves += 1
            for each in [*self._connections, *self._extra_connections.values()]:
                each.leave_cluster(keeps_channel=each is connection)
        self.cluster_id = cluster_id or self.cluster_id

    # -- private ---------------------------------------------------------------

    def _new_connection(self, endpoint: Endpoint) -> Connection:
        return BulkConnection(endpoint, self._tls, self._options, self.gate)

    def _may_use_certificate(self) -> bool:
        """Whether the client certificate may stand in while the Secret's password is outdated."""
        return bool(self._secret and self._secret.may_be_late and self._tls and self._tls.cert_file)

    @property
    def _follows_secret(self) -> bool:
        return self._secret is not None and self._secret.has_endpoints and not self._connections[0].is_closed

    def _poll_secret(self) -> None:
        """Adopt new addresses from the Secret.  New TLS settings alone wait until connecting fails.

        A certificate for another user doesn't wait, because open connections keep the old one, whose user
        ends with a rotation.
        """
        if self._follows_secret and (now_s := asyncio.get_running_loop().time()) >= self._next_poll_s:
            self._next_poll_s = now_s + LOOK_S
            if not (route := self._secret and self._secret.route()):
                return
            endpoints, tls = route
            last_user = self._certificate_user
            self._certificate_user = certificate_user(tls.cert_file if tls else None) or last_user
            has_new_user = last_user not in ("", self._certificate_user)
            if has_new_user or _targets(endpoints) != _targets(self._endpoints):
                self._adopt(endpoints, tls)

    def _is_obsolete(self, connection: Connection) -> bool:
        self._poll_secret()
        return connection.is_closed or connection not in self._connections

    def _reload_endpoints(self, tried: Sequence[Connection]) -> bool:
        """Adopt the Secret's endpoints and TLS files.  Return whether ``tried`` has been replaced."""
        route = self._secret and self._secret.route()
        if route and route != (self._endpoints, self._tls):
            self._adopt(*route)
        return self._secret is not None and tried[0] not in self._connections

    def _adopt(self, endpoints: Sequence[Endpoint], tls: TlsConfig | None) -> None:
        # Calls may still use the former connections.  They are closed with the client.
        self._extra_connections.update(
            {f"former {id(connection)}": connection for connection in self._connections}
        )
        self.tokens.expire()
        self._endpoints, self._tls, self._current = endpoints, tls, 0
        self._connections = list(map(self._new_connection, endpoints))
        self.tokens.has_certificate = self._may_use_certificate()

    def _redials(self, endpoint: str | None) -> Redials:
        return Redials(self._options, len(self._connections), is_named=endpoint is not None)

    def _order(self, endpoint: str | None) -> list[Connection]:
        if endpoint is not None:
            return [self.named(endpoint)]
        self._poll_secret()
        return self._connections[self._current :] + self._connections[: self._current]

    def _timer(self) -> HedgeTimer:
        if self._hedge_timer is None or self._hedge_timer.loop is not asyncio.get_running_loop():
            self._hedge_timer = HedgeTimer(_HEDGE_AFTER_S)
        return self._hedge_timer

    def _prefer_backup(self, backups: Sequence[Connection]) -> None:
        """Prefer the first backup, unless a later one has answered or another call has since chosen one."""
        if self.current not in backups[1:]:
            self.prefer(backups[0].endpoint.text)

    async def _attempt(
        self,
        method: Method[Req, Resp],
        request: Req,
        deadline_s: float,
        is_read: bool,
        is_named: bool,
        connection: Connection,
    ) -> Resp:
        """Call one endpoint, and retry the call with a new token if the server requires one."""
        if method.path == AUTHENTICATE.path:
            return await self._send(connection, method, request, deadline_s, is_read, is_named, "")
        if (token := self.tokens.known) is None:
            token = await self.tokens.current()
        for _ in range(_TOKEN_RENEWALS):
            try:
                return await self._send(connection, method, request, deadline_s, is_read, is_named, token)
            except KvClientError as error:
                if not await self.tokens.renewed_after(without_frames(error), token):
                    raise
                token = await self.tokens.current()
        return await self._send(connection, method, request, deadline_s, is_read, is_named, token)

    async def _send(
        self,
        connection: Connection,
        method: Method[Req, Resp],
        request: Req,
        deadline_s: float,
        is_read: bool,
        is_named: bool,
        token: str,
    ) -> Resp:
        text, moves = connection.endpoint.text, self._moves
        try:
            if len(method.serialize(request)) < LARGE_REQUEST_BYTES:
                response = await connection.call(method, request, deadline_s, token)
            else:
                response = await self._upload(connection, method, request, deadline_s, token)
        except ConnectionFailedError:
            self.avoid(text)
            raise
        except aio.AioRpcError as rpc_error:
            error = error_from_rpc(rpc_error, text, is_write=not is_read)
            self.note_failure(connection, error)
            if blames_endpoint(error):
                self.avoid(text)
            raise error from None
        # A named endpoint may belong to any cluster, and a call from before a move says nothing new.
        if (
            (cluster_id := cluster_id_of(response)) != self.cluster_id
            and not is_named
            and moves == self._moves
        ):
            self.note_cluster(connection, cluster_id)
        return response

    async def _upload(
        self, connection: Connection, method: Method[Req, Resp], request: Req, deadline_s: float, token: str
    ) -> Resp:
        now = asyncio.get_running_loop().time
        if deadline_s - now() <= tcp_timeout_s(self._options):  # The call's timeout comes first anyway.
            return await connection.call(method, request, deadline_s, token)
        async with connection.use_for(Traffic.UPLOAD, token, deadline_s) as channel:
            return await call_once(channel, method, request, deadline_s - now(), token)


def _is_list(request: Message) -> bool:
    return isinstance(request, RangeRequest) and bool(request.range_end) and not request.count_only


def _targets(endpoints: Sequence[Endpoint]) -> set[str]:
    return {endpoint.target for endpoint in endpoints}
