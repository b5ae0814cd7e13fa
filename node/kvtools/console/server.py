"""Serves the console's page and its WebSocket, and keeps other sites and other users away from them."""

import asyncio
import ipaddress
import secrets
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Final

from aiohttp import WSCloseCode, web
from aiohttp.typedefs import Handler
from kvclient._services.client import Client

from kvtools.console.calls import Calls
from kvtools.console.metrics import Fetch
from kvtools.console.monitor import Monitor
from kvtools.console.permissions import Permissions
from kvtools.console.store import Store

__all__ = ["serve"]

_STATIC: Final = Path(__file__).with_name("static")
# Not `mimetypes`: it reads the system's tables, which may be wrong or missing.
_TYPES: Final = {".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml", ".html": "text/html"}
_HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self';"
        " base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    ),
    "Cache-Control": "no-store",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
# Enough for a value of 10 MiB in hex.
_MAX_MESSAGE_BYTES: Final = 32 << 20
_FIRST_PERMISSIONS_S: Final = 5.0


class _Site:
    def __init__(self, calls: Calls, host: str, address: str) -> None:
        self.token = secrets.token_urlsafe(24)
        self._calls = calls
        self._is_wildcard_address = ipaddress.ip_address(address).is_unspecified
        self._hosts = {"localhost", "127.0.0.1", "::1", host.lower(), address}
        self._files = {
            path.relative_to(_STATIC).as_posix(): path for path in _STATIC.rglob("*") if path.suffix in _TYPES
        }
        self._index = self._files.pop("index.html")
        self._sockets: set[web.WebSocketResponse] = set()

    def application(self) -> web.Application:
        app = web.Application(middlewares=[self._guard])
        app.router.add_get("/", self._page)
        app.router.add_get("/api", self._api)
        app.router.add_get("/static/{name:.+}", self._file)
        app.on_response_prepare.append(self._add_headers)
        app.on_shutdown.append(self._close_sockets)
        return app

    @web.middleware
    async def _guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        # This prevents DNS rebinding.  Another site can point its own name at this address, but its requests
        # then carry that name.
        if not self._is_own_host(request):
            raise web.HTTPForbidden(text="The console doesn't answer under this host name.\n")
        if request.headers.get("Origin", f"http://{request.host}") != f"http://{request.host}":
            raise web.HTTPForbidden(text="The console doesn't answer requests from other sites.\n")
        # Static files hold no data, so they need no token.  The token is in the URL, because a cookie would
        # also be sent to other ports of this host.
        token = request.query.get("token", "").encode(errors="replace")
        if request.match_info.handler != self._file and not secrets.compare_digest(
            token, self.token.encode()
        ):
            raise web.HTTPForbidden(
                text="Open the whole address that kvctl ui has printed, with its token.\n"
            )
        return await handler(request)

    def _is_own_host(self, request: web.Request) -> bool:
        """Check the Host header.  Any port is accepted, because the user may connect through a tunnel."""
        host = request.headers.get("Host", "").lower()
        name = host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0]
        if name in self._hosts:
            return True
        try:
            ipaddress.ip_address(name)
        except ValueError:
            return False
        return self._is_wildcard_address

    async def _add_headers(self, _: web.Request, response: web.StreamResponse) -> None:
        response.headers.update(_HEADERS)

    async def _page(self, _: web.Request) -> web.Response:
        return _content(self._index)

    async def _file(self, request: web.Request) -> web.Response:
        if request.match_info["name"] not in self._files:
            raise web.HTTPNotFound
        return _content(self._files[request.match_info["name"]])

    async def _api(self, request: web.Request) -> web.WebSocketResponse:
        connection = web.WebSocketResponse(max_msg_size=_MAX_MESSAGE_BYTES, compress=False, timeout=1)
        await connection.prepare(request)
        self._sockets.add(connection)
        try:
            await self._calls.serve(connection)
        finally:
            self._sockets.discard(connection)
        return connection

    async def _close_sockets(self, _: web.Application) -> None:
        await asyncio.gather(
            *(connection.close(code=WSCloseCode.GOING_AWAY, drain=False) for connection in self._sockets)
        )


def _content(path: Path) -> web.Response:
    return web.Response(body=path.read_bytes(), content_type=_TYPES[path.suffix], charset="utf-8")


async def serve(
    client: Client,
    listener: socket.socket,
    *,
    host: str,
    fetch: Fetch,
    user: str,
    can_write: bool,
    announce: Callable[[str], None],
    cluster_name: str = "",
) -> None:
    """Serve the console on ``listener`` until cancelled.

    Args:
        host: The name under which the user has asked for the listener.
        fetch: Reads the members' metrics.
        user: The name to show until the client has logged in.
        announce: Gets the page's address, with its token, once it is served.
        cluster_name: The name in the page's header.  By default, it is an endpoint.
    """
    store = Store(client, user)
    monitor = Monitor(store, fetch)
    address, port = listener.getsockname()[:2]
    permissions = Permissions(store)
    calls = Calls(store, monitor, permissions, can_write=can_write, cluster_name=cluster_name)
    site = _Site(calls, host, address)
    runner = web.AppRunner(site.application(), access_log=None, shutdown_timeout=1)
    await runner.setup()
    try:
        # The quorum may be gone by the time that somebody opens a page.
        await permissions.refresh(_FIRST_PERMISSIONS_S)
        await web.SockSite(runner, listener).start()
        url_host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address, host)
        announce(f"http://{f'[{url_host}]' if ':' in url_host else url_host}:{port}/?token={site.token}")
        await monitor.run()
    finally:
        await runner.cleanup()
        permissions.close()
