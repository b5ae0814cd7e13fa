"""``kvclient.Client``: the synchronous client, which becomes the asynchronous one if a program awaits it.

Earlier releases used this name for each of the two clients, and programs for both must keep working.  A
running event loop doesn't tell them apart, because a coroutine may use the synchronous client.  So the first
use decides: ``async with`` or a call that is certain to be awaited chooses asyncio, and anything else the
synchronous client.

A synchronous client outside a ``with`` block still serves a call that is certain to be awaited, because
existing programs may mix both kinds.  That changes nothing for its other calls.
"""

import sys
import warnings
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial, wraps
from inspect import isasyncgenfunction, iscoroutine, iscoroutinefunction, isfunction
from types import FrameType, FunctionType
from typing import Any, Self

from kvclient import sync
from kvclient._compat.awaiting import awaits_result, drops_result
from kvclient._compat.pending import Pending
from kvclient._services import client as asynchronous
from kvclient._services.lease import LeaseCalls
from kvclient._transport.connection import ConnectionOptions
from kvclient._transport.endpoints import DEFAULT_ENDPOINT
from kvclient._transport.environment import FollowedSecret
from kvclient.tls import TlsConfig
from kvclient.tokens import Credentials

__all__ = ["Client"]


def _either(synchronous: Callable[..., Any]) -> Any:
    """Return a method that calls ``synchronous``, or the asynchronous client's method of the same name."""

    @wraps(synchronous)
    def method(self: "Client", *args: Any, **options: Any) -> Any:
        if self._serves_async(caller := sys._getframe(1), synchronous.__name__):
            result = getattr(self._aio, synchronous.__name__)(*args, **options)
            return Pending(result) if iscoroutine(result) and not awaits_result(caller) else result
        return synchronous(self, *args, **options)

    return method


def _requiring_await(client: "Client", value: Any) -> Any:
    """Wrap a method that only the asynchronous client has, so that a missing ``await`` is an error."""
    if client._is_async or not (iscoroutinefunction(value) or isasyncgenfunction(value)):
        return value

    @wraps(value)
    def method(*args: Any, **options: Any) -> Any:
        caller = sys._getframe(1)
        name = value.__name__
        if awaits_result(caller):
            client._note_await(stacklevel=3)
        elif client._async_mode() is False or drops_result(caller, name):
            raise TypeError(f"{name}() exists only for asyncio and must be awaited; use kvclient.aio.Client")
        return value(*args, **options)

    return method


class _AsyncOnlyService:
    """Wraps a service such as ``client.auth``, so that calling its methods without ``await`` is an error."""

    def __init__(self, client: "Client", calls: object) -> None:
        self._client = client
        self._calls = calls

    def __getattr__(self, name: str) -> Any:
        return _requiring_await(self._client, getattr(self._calls, name))

    def __setattr__(self, name: str, value: object) -> None:
        # Set it on the wrapped object, so that a test's patch outlives this temporary wrapper.
        object.__setattr__(self if name in ("_client", "_calls") else self._calls, name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._calls, name)


class _Leases:
    """``client.lease``: a method of the synchronous client, and the `LeaseCalls` of the asynchronous one."""

    def __init__(self, client: "Client") -> None:
        self._client = client

    def __call__(self, *args: Any, **options: Any) -> sync.Lease:
        return sync.Client.lease(self._client, *args, **options)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(LeaseCalls, name):
            raise AttributeError(f"client.lease has no attribute {name!r}")
        return _requiring_await(self._client, getattr(self._client._aio.lease, name))


class _MethodLookalike:
    """A descriptor that poses as the function ``_method``.

    `unittest.mock.create_autospec` omits ``self`` from a signature only if the attribute is a function.
    Without this disguise, calls to a mocked client would fail for a missing argument.
    """

    _method: Any = None

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return FunctionType if isfunction(self._method) else type(self)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._method, name)

    def __call__(self, *args: Any, **options: Any) -> Any:
        return self._method(*args, **options)


class _LeaseDescriptor(_MethodLookalike):
    """Gives each client its `_Leases`.  Unlike a property, it lets a subclass replace them."""

    _method = staticmethod(sync.Client.lease)

    def __get__(self, client: "Client | None", _: type) -> Any:
        return sync.Client.lease if client is None else _Leases(client)


class _AsyncOnlyAttribute(_MethodLookalike):
    """An attribute that only the asynchronous client has."""

    def __set_name__(self, _: type, name: str) -> None:
        self._name, self._method = name, getattr(asynchronous.Client, name, None)

    def __get__(self, client: "Client | None", _: type) -> Any:
        if client is None:
            return getattr(asynchronous.Client, self._name, self)
        if client._has_with_block and self._name != "endpoints":
            raise AttributeError(f"the synchronous client has no {self._name!r}; kvclient.aio.Client has")
        value = getattr(client._aio, self._name)
        if client._is_async or hasattr(asynchronous.Client, self._name):
            return _requiring_await(client, value)
        return _AsyncOnlyService(client, value)


class Client(sync.Client):
    """A client of one cluster; see `kvclient.sync.Client`.  For asyncio, use `kvclient.aio.Client`."""

    def __init__(
        self,
        endpoints: str | Iterable[str] = DEFAULT_ENDPOINT,
        *,
        tls: TlsConfig | None = None,
        credentials: Credentials | None = None,
        timeout_s: float = 5.0,
        dial_timeout_s: float = 2.0,
        connecting: ConnectionOptions | None = None,
        prefix: str | bytes = "",
    ) -> None:
        options: dict[str, Any] = {
            "tls": tls,
            "credentials": credentials,
            "timeout_s": timeout_s,
            "dial_timeout_s": dial_timeout_s,
            "connecting": connecting,
            "prefix": prefix,
        }
        # Neither client connects or starts a thread before its first call.
        self._aio = asynchronous.Client(endpoints, **options)
        self._new_aio = partial(asynchronous.Client, self._aio.endpoints, **options)
        super().__init__(self._aio.endpoints, **options)
        self._is_async: bool | None = None
        self._has_with_block = self._has_warned = self._was_sync = False

    compare_and_swap = _either(sync.Client.compare_and_swap)
    delete = _either(sync.Client.delete)
    get = _either(sync.Client.get)
    put = _either(sync.Client.put)
    start = _either(sync.Client.start)
    txn = _either(sync.Client.txn)
    watch = _either(sync.Client.watch)

    lease: Any = _LeaseDescriptor()
    auth = _AsyncOnlyAttribute()
    avoid_endpoint = _AsyncOnlyAttribute()
    call = _AsyncOnlyAttribute()
    cluster = _AsyncOnlyAttribute()
    compact = _AsyncOnlyAttribute()
    endpoints = _AsyncOnlyAttribute()
    history = _AsyncOnlyAttribute()
    maintenance = _AsyncOnlyAttribute()
    open_channel = _AsyncOnlyAttribute()
    pages = _AsyncOnlyAttribute()
    prefer_endpoint = _AsyncOnlyAttribute()
    range = _AsyncOnlyAttribute()
    tokens = _AsyncOnlyAttribute()

    def close(self) -> Any:
        """Close all connections."""
        return self._close_async() if self._serves_async(sys._getframe(1), "close") else super().close()

    def __enter__(self) -> Self:
        self._is_async = False
        self._has_with_block = True
        return super().__enter__()

    async def __aenter__(self) -> Self:
        self._note_await(stacklevel=3)
        self._was_sync = not self._is_async
        self._is_async = True
        self._has_with_block = False
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
        self._is_async = not self._was_sync

    def _follow(self, secret: FollowedSecret) -> None:
        super()._follow(secret)
        self._aio._follow(secret)

    async def _close_async(self) -> None:
        # Existing programs expect a closed client to reconnect at its next call.
        closing, self._aio = self._aio, self._new_aio()
        await closing.close()

    def _async_mode(self) -> bool | None:
        """Return whether the client is asynchronous; None before its first use."""
        # The first use may have been a call that only one of the two clients has.
        if self._is_async is None and (self._thread.has_started or self._aio._connections.gate.was_entered):
            self._is_async = not self._thread.has_started
        return self._is_async

    def _serves_async(self, caller: FrameType, method: str) -> bool:
        """Return whether this call goes to the asyncio client.  The first call also sets the mode."""
        if not self._async_mode() and (self._has_with_block or not awaits_result(caller)):
            self._is_async = False
            return False
        # `close` is exempt: skipping it loses no data, and existing programs call it without `await`.
        if method != "close" and drops_result(caller, method):
            raise TypeError(
                f"{method}() must be awaited, because the first use of this client was."
                " For calls without await, use kvclient.sync.Client"
            )
        self._note_await(stacklevel=4)
        return True

    def _note_await(self, stacklevel: int) -> None:
        """Warn once that awaiting is deprecated.  If this is the client's first use, choose asyncio."""
        if not self._has_warned:
            text = "awaiting kvclient.Client is deprecated since 0.3.0; use kvclient.aio.Client"
            with suppress(DeprecationWarning):  # existing programs must work under -Werror too
                warnings.warn(text, DeprecationWarning, stacklevel=stacklevel)
            self._has_warned = True
        if self._async_mode() is None:
            self._is_async = True
