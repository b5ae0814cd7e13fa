"""One address for several servers, like a Service."""

import itertools
import socket
import socketserver
import threading
import time
from contextlib import suppress

from kvtools.local.member import Member

__all__ = ["MovableAddress", "OneAddress", "SlowTunnel"]


class OneAddress(socketserver.ThreadingTCPServer):
    """Gives each new connection to the next of these members."""

    daemon_threads = True
    chunk_bytes = 65536

    def __init__(self, *members: Member, address: tuple[str, int] = ("127.0.0.1", 0)) -> None:
        super().__init__(address, socketserver.BaseRequestHandler)
        self._turns = itertools.cycle(members)
        self.port = self.server_address[1]
        self.url = f"http://127.0.0.1:{self.port}"
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def next_port(self) -> int:
        return next(self._turns).port

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()

    def finish_request(self, request, client_address) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.next_port())) as server:
            threading.Thread(target=self._copy, args=(request, server, False), daemon=True).start()
            self._copy(server, request, True)

    def passes(self, data: bytes, *, is_answer: bool) -> bool:
        """Whether to pass these bytes on. Otherwise the connection is closed."""
        return True

    def _copy(self, source: socket.socket, target: socket.socket, is_answer: bool) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (data := source.recv(self.chunk_bytes)) and self.passes(data, is_answer=is_answer):
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


class MovableAddress(OneAddress):
    """Leads new connections to ``member``, which a test may change. Open ones stay where they are."""

    def __init__(self, member: Member, address: tuple[str, int] = ("127.0.0.1", 0)) -> None:
        self.member = member
        self.connections: list[socket.socket] = []
        super().__init__(address=address)

    def next_port(self) -> int:
        return self.member.port

    def finish_request(self, request, client_address) -> None:
        self.connections.append(request)
        super().finish_request(request, client_address)

    def cut(self) -> None:
        for connection in self.connections:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


class SlowTunnel(OneAddress):
    """Carries so many bytes a second in each direction of a connection. The rest waits in its buffers."""

    chunk_bytes = 16384

    def __init__(self, member: Member, bytes_per_s: int) -> None:
        self._bytes_per_s = bytes_per_s
        #: What clients have sent.
        self.sent_bytes = 0
        super().__init__(member)

    def passes(self, data: bytes, *, is_answer: bool) -> bool:
        self.sent_bytes += 0 if is_answer else len(data)
        time.sleep(len(data) / self._bytes_per_s)
        return True
