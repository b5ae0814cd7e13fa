"""A TCP relay in front of a peer port, like a sidecar proxy. It can delay connections, or let them hang.

A hanging connection still takes all bytes, so neither kernel notices anything.
"""

import asyncio
import contextlib
import socket
from dataclasses import dataclass
from urllib.parse import SplitResult, urlsplit

from kvnode.transport.frames import FRAME_HEAD_BYTES
from kvnode.transport.handshake import Hello, Purpose

__all__ = ["PeerRelay"]


@dataclass(eq=False)
class _Flow:
    """One direction of a connection."""

    hello: Hello
    is_answer: bool
    writer: asyncio.StreamWriter
    hangs: bool = False


class PeerRelay:
    """Passes the connections to ``url`` on to ``target_url``, which must not use TLS."""

    def __init__(self, url: str, target_url: str) -> None:
        self.url = url
        self._target = urlsplit(target_url)
        #: In each direction.
        self.delay_s = 0.0
        self.refused: set[int] = set()
        self._flows: set[_Flow] = set()
        self._tasks: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> "PeerRelay":
        # Members keep dialling while the relay closes, and asyncio's server would leak those connections.
        own = urlsplit(self.url)
        self._listener = socket.create_server((own.hostname, own.port))
        self._listener.setblocking(False)
        asyncio.get_running_loop().add_reader(self._listener, self._accept)
        return self

    async def __aexit__(self, *_: object) -> None:
        asyncio.get_running_loop().remove_reader(self._listener)
        self._listener.close()
        await asyncio.sleep(0)  # a task that is cancelled before its start wouldn't close its connection
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await _accepted_all(self._target)

    def callers(self, purpose: Purpose) -> set[int]:
        """The members that have a working connection with this purpose."""
        return {f.hello.from_id for f in self._flows if f.hello.purpose is purpose and not f.hangs}

    def hang(self, from_id: int, *purposes: Purpose, only_answers: bool = False) -> None:
        """Drop everything on these open connections from now on. New connections work."""
        for flow in self._flows:
            if flow.hello.from_id == from_id and flow.hello.purpose in purposes:
                flow.hangs = flow.is_answer or not only_answers

    def refuse(self, from_ids: set[int]) -> None:
        """Close the connections of these members, and their new ones."""
        self.refused |= from_ids
        for flow in self._flows:
            if flow.hello.from_id in from_ids:
                flow.writer.close()

    def _accept(self) -> None:
        with contextlib.suppress(BlockingIOError, ConnectionAbortedError):
            task = asyncio.create_task(self._relay(self._listener.accept()[0]))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _relay(self, connection: socket.socket) -> None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        reader, writer = await asyncio.open_connection(sock=connection)
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
            head = await reader.readexactly(FRAME_HEAD_BYTES)
            body = await reader.readexactly(int.from_bytes(head[:4], "big") - 1)
            answers, target = await asyncio.open_connection(self._target.hostname, self._target.port)
            with contextlib.closing(target):
                hello = Hello.decode(body)
                if hello.from_id in self.refused:
                    return
                target.write(head + body)
                await asyncio.gather(
                    self._copy(_Flow(hello, False, target), reader),
                    self._copy(_Flow(hello, True, writer), answers),
                )

    async def _copy(self, flow: _Flow, reader: asyncio.StreamReader) -> None:
        loop, writer = asyncio.get_running_loop(), flow.writer
        waiting: list[bytes] = []

        def pass_on() -> None:
            data = waiting.pop(0)  # timers of the same moment may run in any order
            if not data:
                writer.close()
            elif not writer.is_closing():
                writer.write(data)

        self._flows.add(flow)
        try:
            data = b"?"
            while data:
                try:
                    data = await reader.read(2**16)
                except OSError:
                    data = b""
                if not flow.hangs:
                    waiting.append(data)
                    loop.call_later(self.delay_s, pass_on)
        finally:
            self._flows.discard(flow)


async def _accepted_all(server: SplitResult) -> None:
    """Wait until a server has accepted all earlier connections.

    asyncio leaks a socket that it is accepting while its server closes, and the warning fails a later test.
    """
    with contextlib.suppress(ConnectionError):  # it has stopped, as members do at Ctrl-C
        reader, writer = await asyncio.open_connection(server.hostname, server.port)
        with contextlib.closing(writer):
            writer.write_eof()
            await reader.read()
