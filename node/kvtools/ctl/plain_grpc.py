"""Just enough of gRPC for `plain`: a few small calls, one after the other, on a blocking socket.

A server sends a message only if the call has succeeded.  So headers are decoded only after a failure.
"""

import _socket
import time
from io import BytesIO

__all__ = ["PlainGrpc", "PlainMessage", "StatusError", "UnsentError"]

# HTTP/2's frames, flags and error codes (RFC 9113).
_DATA, _HEADERS, _RESET, _SETTINGS, _GOAWAY = 0, 1, 3, 4, 7
_END_STREAM = _ACK = 1
_END_HEADERS = 4
_REFUSED_STREAM = 7
_MAX_FRAME_BYTES = 1 << 14

#: gRPC's codes for a proxy's HTTP status.  All others are 2, UNKNOWN.
_CODE_OF_STATUS = {400: 13, 401: 16, 403: 7, 404: 12, 429: 14, 502: 14, 503: 14, 504: 14}
_LAST_CODE = 16

#: The numbers of the fields of etcd's messages that the plain commands use.
_NUMBERS = {
    "KV/Range": {"key": 1, "range_end": 2, "limit": 3},
    "KV/Put": {"key": 1, "value": 2},
    "KV/DeleteRange": {"key": 1, "range_end": 2},
    "Auth/Authenticate": {"name": 1, "password": 2},
}


class UnsentError(ValueError):
    """The request is too large for this client, or the server hasn't accepted it."""


class StatusError(ValueError):
    """The server has answered with an error."""

    def __init__(self, code: int, text: str) -> None:
        self.code = code
        self.text = text


class PlainMessage:
    """A serialized protobuf message.  Raises ValueError or IndexError."""

    def __init__(self, data: bytes) -> None:
        stream = BytesIO(data)
        self._numbers: dict[int, int] = {}
        self._strings: dict[int, list[bytes]] = {}
        while stream.tell() < len(data):
            (field, kind), number = divmod(_read_varint(stream), 8), _read_varint(stream)
            if kind == 0:
                self._numbers[field] = number
            elif kind == 2:
                self._strings.setdefault(field, []).append(stream.read(number))
            else:
                raise ValueError("a field of fixed size")

    def number(self, field: int) -> int:
        return self._numbers.get(field, 0)

    def strings(self, field: int) -> list[bytes]:
        return self._strings.get(field, [])


class PlainGrpc:
    """One connection.  Calls raise TimeoutError, another OSError, or a ValueError."""

    def __init__(self, connection: _socket.socket, scheme: str, authority: str) -> None:
        self._connection = connection
        self._scheme = scheme
        self._authority = authority
        self._stream = -1
        self._header_blocks: list[bytes] = []
        self._token = b""
        connection.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + _frame(_SETTINGS, 0, 0))

    def wait_for_server(self, timeout_s: float) -> None:
        """Wait for its first frame.  The kernel also accepts connections for a member that is frozen."""
        if self._next_frame(time.monotonic() + timeout_s)[0] != _SETTINGS:
            raise ValueError("not HTTP/2")

    def log_in(self, fields: dict[str, bytes], timeout_s: float) -> None:
        try:
            self._token = self.call("Auth/Authenticate", timeout_s, **fields).strings(2)[0]
        except StatusError as error:
            if error.text != "etcdserver: authentication is not enabled":
                raise

    def call(self, method: str, timeout_s: float, /, **fields: bytes | int | None) -> PlainMessage:
        message = b"".join(_field(_NUMBERS[method][name], value) for name, value in fields.items() if value)
        if len(message) + 5 > _MAX_FRAME_BYTES:
            raise UnsentError
        self._stream += 2
        headers = {
            b":method": b"POST",
            b":scheme": self._scheme.encode(),
            b":path": f"/etcdserverpb.{method}".encode(),
            b":authority": self._authority.encode(),
            b"content-type": b"application/grpc",
            b"te": b"trailers",
            b"token": self._token,
        }
        block = b"".join(b"\0" + _literal(name) + _literal(value) for name, value in headers.items() if value)
        self._connection.sendall(
            _frame(_HEADERS, _END_HEADERS, self._stream, block)
            + _frame(_DATA, _END_STREAM, self._stream, len(message).to_bytes(5) + message)
        )
        earlier_blocks = len(self._header_blocks)
        answer = self._answer(time.monotonic() + timeout_s)
        # A gRPC message begins with a compression flag (0 here) and a 4-byte length.
        if int.from_bytes(answer[:5]) != len(answer) - 5:
            raise self._status(earlier_blocks)
        return PlainMessage(answer[5:])

    def close(self) -> None:
        self._connection.close()

    def _answer(self, deadline_s: float) -> bytes:
        answer = b""
        while True:
            kind, flags, stream, body = self._next_frame(deadline_s)
            if stream not in (0, self._stream):
                continue  # A proxy may reset a stream that has ended.
            number = int.from_bytes(body[:4])  # an error code, or the last stream that the server will serve
            if (kind == _RESET and number == _REFUSED_STREAM) or (kind == _GOAWAY and number < self._stream):
                raise UnsentError
            if kind == _RESET or len(answer) + len(body) > _MAX_FRAME_BYTES:
                raise ValueError("the call was cancelled")
            if kind == _DATA:
                answer += body
            elif kind == _HEADERS:
                self._header_blocks.append(body)
            if kind in (_DATA, _HEADERS) and flags & _END_STREAM:
                return answer

    def _status(self, earlier_blocks: int) -> ValueError:
        from urllib.parse import unquote

        import hpack

        decoder = hpack.Decoder()  # A block may refer to all earlier ones.
        try:
            blocks = [dict(decoder.decode(block, raw=True)) for block in self._header_blocks][earlier_blocks:]
            if (status := int(blocks[0][b":status"])) != 200 and b"grpc-status" not in blocks[0]:
                return StatusError(
                    _CODE_OF_STATUS.get(status, 2), f"Received http2 header with status: {status}"
                )
            # With the code 0 the call has succeeded, but its message can't be read.
            if 0 < (code := int(blocks[-1][b"grpc-status"])) <= _LAST_CODE:
                return StatusError(code, unquote(blocks[-1].get(b"grpc-message", b"")))
        except (hpack.HPACKError, LookupError, ValueError):
            pass
        return ValueError("the answer is not gRPC")

    def _next_frame(self, deadline_s: float) -> tuple[int, int, int, bytes]:
        head = self._read(9, deadline_s)
        size, kind, flags = int.from_bytes(head[:3]), head[3], head[4]
        if size > _MAX_FRAME_BYTES:
            raise ValueError("the answer is not gRPC")
        if kind == _SETTINGS and not flags & _ACK:
            self._connection.sendall(_frame(_SETTINGS, _ACK, 0))
        return kind, flags, int.from_bytes(head[5:]), self._read(size, deadline_s)

    def _read(self, size: int, deadline_s: float) -> bytes:
        data = b""
        while len(data) < size:
            if (left_s := deadline_s - time.monotonic()) <= 0:
                raise TimeoutError
            self._connection.settimeout(left_s)
            if not (piece := self._connection.recv(size - len(data))):
                raise ConnectionResetError("Socket closed")
            data += piece
        return data


def _field(number: int, value: bytes | int) -> bytes:
    if isinstance(value, int):
        return _varint(number << 3) + _varint(value)
    return _varint(number << 3 | 2) + _varint(len(value)) + value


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
