"""Just enough of gRPC for `probe`: a few small calls, one after the other, on a blocking socket.

Response headers and trailers are not decoded.  A server sends a message only if the call has succeeded.
"""

import socket
import time
from io import BytesIO

__all__ = ["PlainGrpc", "fields"]

# HTTP/2's frames and flags (RFC 9113).
_DATA, _HEADERS, _RESET, _SETTINGS, _GOAWAY = 0, 1, 3, 4, 7
_END_STREAM = _ACK = 1
_END_HEADERS = 4
_MAX_FRAME_BYTES = 1 << 14


class PlainGrpc:
    """One connection.  Calls raise TimeoutError, another OSError, or ValueError if the server refuses."""

    def __init__(self, connection: socket.socket, scheme: str, authority: str, timeout_s: float) -> None:
        self._connection = connection
        self._scheme = scheme
        self._authority = authority
        self._timeout_s = timeout_s
        self._stream = -1
        self.token = b""
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + _frame(_SETTINGS, 0, 0))

    def call(self, method: str, *values: bytes) -> bytes:
        """Send a message whose fields 1, 2, ... are ``values``, and return the answer."""
        self._stream += 2
        headers = {
            b":method": b"POST",
            b":scheme": self._scheme.encode(),
            b":path": f"/etcdserverpb.{method}".encode(),
            b":authority": self._authority.encode(),
            b"content-type": b"application/grpc",
            b"te": b"trailers",
            b"token": self.token,
        }
        block = b"".join(b"\0" + _literal(name) + _literal(value) for name, value in headers.items() if value)
        message = b"".join(
            _varint(at << 3 | 2) + _varint(len(value)) + value for at, value in enumerate(values, 1)
        )
        self._connection.sendall(
            _frame(_HEADERS, _END_HEADERS, self._stream, block)
            + _frame(_DATA, _END_STREAM, self._stream, len(message).to_bytes(5) + message)
        )
        answer = self._answer(time.monotonic() + self._timeout_s)
        # A gRPC message begins with a compression flag (0 here) and a 4-byte length.
        if int.from_bytes(answer[:5]) != len(answer) - 5:
            raise ValueError("the call has failed")
        return answer[5:]

    def _answer(self, deadline_s: float) -> bytes:
        answer = b""
        while True:
            head = self._read(9, deadline_s)
            size = int.from_bytes(head[:3])
            kind = head[3]
            flags = head[4]
            if size + len(answer) > _MAX_FRAME_BYTES or kind in (_RESET, _GOAWAY):
                raise ValueError("an unusual answer")
            body = self._read(size, deadline_s)
            if kind == _SETTINGS and not flags & _ACK:
                self._connection.sendall(_frame(_SETTINGS, _ACK, 0))
            elif kind == _DATA:
                answer += body
            if kind in (_DATA, _HEADERS) and flags & _END_STREAM:
                return answer

    def _read(self, size: int, deadline_s: float) -> bytes:
        data = b""
        while len(data) < size:
            if (left_s := deadline_s - time.monotonic()) <= 0:
                raise TimeoutError
            self._connection.settimeout(left_s)
            if not (piece := self._connection.recv(size - len(data))):
                raise ConnectionResetError
            data += piece
        return data


def fields(message: bytes, number: int) -> list[bytes]:
    """Return the values of a length-delimited protobuf field.  Raises ValueError or IndexError."""
    stream = BytesIO(message)
    found = []
    while stream.tell() < len(message):
        (field, kind), size = divmod(_read_varint(stream), 8), _read_varint(stream)
        if kind not in (0, 2):
            raise ValueError("a field of fixed size")
        value = stream.read(size if kind else 0)
        if field == number:
            found.append(value)
    return found


def _frame(kind: int, flags: int, stream: int, body: bytes = b"") -> bytes:
    return len(body).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + body


def _literal(text: bytes) -> bytes:
    """Encode an HPACK string literal (RFC 7541)."""
    return (bytes([len(text)]) if len(text) < 127 else b"\x7f" + _varint(len(text) - 127)) + text


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + _varint(number >> 7)


def _read_varint(stream: BytesIO) -> int:
    number = 0
    for shift in range(0, 70, 7):
        byte = stream.read(1)[0]
        number |= (byte & 127) << shift
        if byte < 128:
            return number
    raise ValueError("a number is too long")
