"""``kvclient.Client``: the synchronous client, which becomes the asynchronous one if a program awaits it.

This name was released for both clients, and programs for both must keep working.  A running event loop
doesn't tell them apart, because a coroutine may use the synchronous client.  So ``with`` or ``async with``
decides.  Without either, the client turns asynchronous at the first call whose result is awaited.
"""

import sys
from collections.abc import Callable, Iterable
from functools import partial, wraps
from types import FrameType
from typing import Any, Self

from kvclient import client as asynchronous
from kvclient import sync
from kvclient.connection import ConnectionOptions
from kvclient.endpoints import DEFAULT_ENDPOINT
from kvclient.environment import FollowedSecret
from kvclient.lease import LeaseCalls
from kvclient.sync.awaiting import awaits_result
from kvclient.tls import TlsConfig
from kvclient.tokens import Credentials

__all__ = ["Client"]


def _either(synchronous: Callable[..., Any]) -> Any:
    """Return a method that calls ``synchronous``, or the asynchronous client's method of the same name."""

    @wraps(synchronous)
    def method(self: "Client", *args: Any, **options: Any) -> Any:
        if self._serves_async(sys._getframe(1)):
            return getattr(self._aio, synchronous.__name__)(*args, **options)
        return synchronous(self, *args, **options)

    return method


class _Leases:
    """``client.lease``: a method of the synchronous client, and the `LeaseCalls` of the asynchronous one."""

    def __init__(self, client: "Client") -> None:
        self._client = client

    def __call__(self, *args: Any, **options: Any) -> sync.Lease:
        return sync.Client.lease(self._client, *args, **options)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(LeaseCalls, name):
            raise AttributeError(f"client.lease has no attribute {name!r}")
        return getattr(self._client._aio.lease, name)


class _Lease:
    """Gives each client its `_Leases`.  Unlike a property, it lets a subclass replace them."""

    def __get__(self, client: "Client | None", _: type) -> Any:
        return sync.Client.lease if client is None else _Leases(client)


class _Forwarded:
    """An attribute that only the asynchronous client has."""

    def __set_name__(self, _: type, name: str) -> None:
        self._name = name

    def __get__(self, client: "Client | None", _: type) -> Any:
        if client is None:
            return getattr(asynchronous.Client, self._name, self)
        if client._is_async is False and self._name != "endpoints":
            raise AttributeError(f"the synchronous client has no {self._name!r}; kvclient.aio.Client has")
        return getattr(client._aio, self._name)


class Client(sync.Client):
    """A client of one cluster; see `kvclient.sync.Client`.  For asyncio, prefer `kvclient.aio.Client`."""

    def __init__(
        self,
        endpoints: str | Iterable[str] = DEFAULT_ENDPOINT,
        *,
        tls: TlsConfig | None = None,
        credentials: Credentials | None = None,
        timeout_s: float = 5.0,
        dial_timeout_s: float = 2.0,
        connecting: ConnectionOptions | None = None,
    ) -> None:
        options: dict[str, Any] = {
            "tls": tls,
            "credentials": credentials,
            "timeout_s": timeout_s,
            "dial_timeout_s": dial_timeout_s,
            "connecting": connecting,
        }
        # Neither client connects or starts a thread before its first call.
        self._aio = asynchronous.Client(endpoints, **options)
        self._new_aio = partial(asynchronous.Client, self._aio.endpoints, **options)
        super().__init__(self._aio.endpoints, **options)
        self._is_async: bool | None = None

    compare_and_swap = _either(sync.Client.compare_and_swap)
    delete = _either(sync.Client.delete)
    get = _either(sync.Client.get)
    put = _either(sync.Client.put)
    txn = _either(sync.Client.txn)
    watch = _either(sync.Client.watch)

    lease: Any = _Lease()
    auth = _Forwarded()
    call = _Forwarded()
    cluster = _Forwarded()
    compact = _Forwarded()
    endpoints = _Forwarded()
    maintenance = _Forwarded()
    pages = _Forwarded()
    range = _Forwarded()

    def close(self) -> Any:
        """Close all connections."""
        return self._close_async() if self._serves_async(sys._getframe(1)) else super().close()

    def __enter__(self) -> Self:
        self._is_async = False
        return self

    async def __aenter__(self) -> Self:
        self._is_async = True
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _follow(self, secret: FollowedSecret) -> None:
        super()._follow(secret)
        self._aio._follow(secret)

    async def _close_async(self) -> None:
        # In the first release, a closed client connected again at its next call.
        closing, self._aio = self._aio, self._new_aio()
        await closing.close()

    def _serves_async(self, caller: FrameType) -> bool:
        # The program may have awaited a call that only the asynchronous client has, such as `range`.
        if self._is_async is None and (self._aio._connections.gate.was_entered or awaits_result(caller)):
            self._is_async = True
        return bool(self._is_async)
