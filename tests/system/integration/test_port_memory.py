"""Whatever clients make the client port hold, a member survives in 512 MiB and serves others.

With ``-s``, each test prints the member's peak and what the client got.
"""

import base64
import contextlib
import gzip
import http.client
import json
import resource
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest
from hpack import Encoder
from kvnode.pb import rpc_pb2 as pb
from kvnode.rpc.http2 import frames as h2
from kvtest.certificates import TestAuthority
from kvtest.http2_wire import grpc_head, message
from kvtest.memory_limit import limited_member, peak_mib
from kvtest.ports import free_port
from kvtest.processes import MemberProcess
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.outside

nightly = pytest.mark.nightly
WATCH, RANGE, PUT = "/etcdserverpb.Watch/Watch", "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put"
VALUE = bytes(1_000_000)
SHORTAGE = b"not enough memory"


class Site:
    """A member with 20 MB under ``k``, and a well-behaved client.  The floods come from another address."""

    def __init__(self, member: MemberProcess, tls_port: int, context: ssl.SSLContext) -> None:
        self.member = member
        self.port = int(member.client_url.rpartition(":")[2])
        self.tls_port = tls_port
        self.context = context
        self.channel = grpc.insecure_channel(
            f"127.0.0.1:{self.port}", [("grpc.max_receive_message_length", -1)]
        )

    def put(self, key: bytes, value: bytes = VALUE) -> None:
        request = pb.PutRequest(key=key, value=value).SerializeToString()
        self.channel.unary_unary(PUT)(request, timeout=DEADLINE_S, wait_for_ready=True)

    def held_mib(self) -> dict[str, int]:
        lines = self.member.http_get("/metrics", timeout_s=DEADLINE_S)[1].splitlines()
        found = (line.split('"') for line in lines if line.startswith("kvnode_memory_held_bytes"))
        return {name: int(float(rest[1:])) >> 20 for _, name, rest in found}

    def can_list(self) -> bool:
        try:
            self.channel.unary_unary(RANGE)(prefix(b"k"), timeout=DEADLINE_S)
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.RESOURCE_EXHAUSTED:
                raise
            return False
        return True


@contextlib.contextmanager
def new_site(directory: Path) -> Iterator[Site]:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    files = TestAuthority(directory).issue("member")
    plain, tls_port = f"http://127.0.0.1:{free_port()}", free_port()
    flags = {
        "listen-client-urls": f"{plain},https://127.0.0.1:{tls_port}",
        "cert-file": str(files.cert_file),
        "key-file": str(files.key_file),
    }
    with limited_member(directory, flags) as (member, _):
        member.client_url = plain
        site = Site(member, tls_port, ssl.create_default_context(cafile=files.ca_file))
        with site.channel:
            for number in range(20):
                site.put(b"k%02d" % number)
            yield site


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with new_site(tmp_path_factory.mktemp("port")) as made:
        yield made


def prefix(key: bytes) -> bytes:
    return pb.RangeRequest(key=key, range_end=key + b"\xff").SerializeToString()


def json_prefix(key: bytes) -> bytes:
    fields = {"key": key, "range_end": key + b"\xff"}
    return json.dumps({name: base64.b64encode(value).decode() for name, value in fields.items()}).encode()


def post(path: bytes, body: bytes, missing_bytes: int = 0) -> bytes:
    return (
        b"POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (path, len(body) + missing_bytes)
        + body
    )


def calls(
    path: str, count: int, data: bytes = b"", *more: tuple[str, str], window_bytes: int = 65535
) -> bytes:
    """A connection's bytes: streams that each send ``data``, and never end."""
    encoder = Encoder()
    first, later = (encoder.encode(grpc_head(path, *more), huffman=False) for _ in range(2))
    parts = [
        h2.PREFACE,
        h2.settings({h2.Setting.INITIAL_WINDOW_SIZE: window_bytes}),
        h2.window_update(0, 2**30),
    ]
    for stream_id in range(1, 2 * count, 2):
        parts.append(h2.frame(h2.HEADERS, h2.END_HEADERS, stream_id, first if stream_id == 1 else later))
        parts += (h2.frame(h2.DATA, 0, stream_id, data[at : at + 16384]) for at in range(0, len(data), 16384))
    return b"".join(parts)


def create(key: bytes) -> bytes:
    return message(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)).SerializeToString())


def half_a_block() -> bytes:
    more = h2.frame(h2.CONTINUATION, 0, 1, bytes(16000))
    return h2.PREFACE + h2.settings({}) + h2.frame(h2.HEADERS, 0, 1, bytes(16000)) + 3 * more + more[:-1]


def half_a_socket_message() -> bytes:
    head = b"GET /v3/watch HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    head += b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    return head + b"\x82\xff" + (2 * 10**6).to_bytes(8, "big") + bytes(4) + VALUE


def half_a_hello() -> bytes:
    hello = b"\x01" + (130_000).to_bytes(3, "big") + bytes(128_000 - 4)
    return b"".join(b"\x16\x03\x01\x3e\x80" + hello[at : at + 16000] for at in range(0, len(hello), 16000))


def compressed(payload: bytes) -> bytes:
    return message(gzip.compress(payload), 1)


GZIP = ("grpc-encoding", "gzip")
TINY_FIELDS = [(f"{number:x}", "") for number in range(1500)]
STREAM = "/etcdserverpb.KV/RangeStream"

#: By name: the number of connections, the scheme, and what each sends.  None of them reads.
FLOODS: dict[str, tuple[int, str, Callable[[], bytes]]] = {
    "stalled bodies": (400, "http", lambda: post(b"/v3/kv/put", bytes(1_400_000), 1)),
    "idle watch streams": (8, "http", lambda: calls(WATCH, 10_000)),
    "stalled bodies with TLS": (2000, "https", lambda: post(b"/v3/kv/put", bytes(1_400_000), 1)),
    "streams with a watch": (30, "http", lambda: calls(WATCH, 5000, create(b"x"))),
    "idle calls": (60, "http", lambda: calls(PUT, 10_000)),
    "idle renewals": (40, "http", lambda: calls("/etcdserverpb.Lease/LeaseKeepAlive", 10_000)),
    "idle connections": (9000, "http", lambda: calls(PUT, 0)),
    "idle connections with TLS": (4000, "https", lambda: calls(PUT, 0)),
    "unfinished handshakes": (5000, "handshake", half_a_hello),
    "half-sent messages": (300, "http", lambda: calls(PUT, 4, message(VALUE)[:500_000])),
    "half-sent header blocks": (8000, "http", half_a_block),
    "many header fields": (30, "http", lambda: calls(PUT, 100, b"", *TINY_FIELDS)),
    "many header fields over HTTP/1.1": (
        200,
        "http",
        lambda: post(b"/v3/watch", b"", 9).replace(b"\r\n", b"\r\n" + b"a: b\r\n" * 10_000, 1),
    ),
    "compressed watch requests": (10, "http", lambda: calls(WATCH, 100, compressed(create(VALUE)[5:]), GZIP)),
    "half-sent WebSocket messages": (600, "http", half_a_socket_message),
    "unread ranges": (200, "http", lambda: calls(RANGE, 1, message(prefix(b"k")), window_bytes=2**30)),
    "unread range streams": (300, "http", lambda: calls(STREAM, 2, message(prefix(b"k")))),
    "unread JSON": (200, "https", lambda: post(b"/v3/kv/range", json_prefix(b"k"))),
}
ALWAYS = ("stalled bodies", "idle watch streams")


def connect(site: Site, scheme: str, source: str) -> socket.socket:
    port = site.port if scheme == "http" else site.tls_port
    sock = socket.create_connection(("127.0.0.1", port), 60, (source, 0))
    return site.context.wrap_socket(sock, server_hostname="127.0.0.1") if scheme == "https" else sock


def outcome(sock: socket.socket) -> str:
    """Return what has become of a connection."""
    sock.setblocking(False)
    received = b""
    try:
        while len(received) < 2**21 and (data := sock.recv(2**20)):
            received += data
        is_open = len(received) >= 2**21
    except (BlockingIOError, ssl.SSLWantReadError):
        is_open = True
    except OSError:
        is_open = False
    return "told of the shortage" if SHORTAGE in received else "open" if is_open else "closed"


@contextlib.contextmanager
def watch_streams(site: Site, count: int) -> Iterator[socket.socket]:
    """Open a connection with a watch on each of its streams, as a large kube-apiserver has."""
    with connect(site, "http", "127.0.0.1") as sock:
        sock.sendall(calls(WATCH, count, create(b"w")))
        read(sock, b"\x18\x01", count)  # ``created`` is true
        yield sock


def read(sock: socket.socket, ending: bytes, count: int) -> None:
    """Read until this many DATA frames with the given ending have come."""
    with sock.makefile("rb") as frames:
        while count:
            head = frames.read(9)
            assert head, "the connection was closed"
            payload = frames.read(int.from_bytes(head[:3], "big"))
            assert head[3] not in (h2.RST_STREAM, h2.GOAWAY)
            count -= head[3] == h2.DATA and payload.endswith(ending)


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in ALWAYS else nightly) for name in FLOODS]
)
def test_a_flood_harms_only_its_sender(site: Site, name: str) -> None:
    count, scheme, make = FLOODS[name]
    data = make()
    peak_mib(site.member)
    with watch_streams(site, 3000) as watcher, contextlib.ExitStack() as stack:
        sockets = []
        for _ in range(count):
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                sockets.append(stack.enter_context(connect(site, scheme, "127.0.0.2")))
                sockets[-1].sendall(data)
        # The member has worked through the flood when its memory stays the same.
        seen: list[dict[str, int]] = []
        wait_until(
            lambda: seen.append(site.held_mib()) or seen[-10:] == 10 * seen[-1:], what="calm", timeout_s=300
        )
        with contextlib.closing(
            http.client.HTTPConnection("127.0.0.1", site.port, timeout=DEADLINE_S)
        ) as probe:
            probe.request("GET", "/health")
            assert probe.getresponse().status == 200
        site.put(b"large")
        site.put(b"w", b"an event")
        read(watcher, b"an event", 3000)
        wait_until(site.can_list, what="there is room for a list", timeout_s=300)
        print(f"\n{name}: {peak_mib(site.member)} MiB, {seen[-1]}, {dict(Counter(map(outcome, sockets)))}")
    wait_until(lambda: sum(site.held_mib().values()) < 4, what="all memory is released")


def range_as_json(site: Site, key: bytes) -> tuple[int, int, bytes]:
    """Return the answer's status, its size and its end."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", site.port, timeout=300)) as connection:
        connection.request("POST", "/v3/kv/range", json_prefix(key))
        response = connection.getresponse()
        size_bytes, end = 0, b""
        while data := response.read(2**20):
            size_bytes, end = size_bytes + len(data), (end + data)[-300:]
        return response.status, size_bytes, end


def test_the_gateway_streams_a_large_range_or_refuses_it(site: Site) -> None:
    for number in range(400):
        site.put(b"r%d/%d" % (number // 150, number))
    peak_mib(site.member)
    status, size_bytes, end = range_as_json(site, b"r0")
    print(f"\n150 MB as JSON: {peak_mib(site.member)} MiB, status {status}, {size_bytes} bytes")
    assert (status, size_bytes // 10**6) == (200, 200)
    assert end.endswith(b'"}],"count":"150"}')
    status, _, end = range_as_json(site, b"r")
    print(f"400 MB as JSON: {peak_mib(site.member)} MiB, status {status}, {end!r}")
    assert status == 429
    assert SHORTAGE in end
