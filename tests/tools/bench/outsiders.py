"""Measures how long other clients wait while a member serves an expensive request.

The first requests come from a client without credentials. The member on 127.0.0.1 has auth enabled, or
disabled with ``--no-auth``, so that it carries them out. The last requests read much data from a large store,
without auth. Meanwhile, another process requests ``/livez`` all the time. The CPU time of the event loop
between two of its answers is the time that other clients would wait on an idle machine. ``--source`` is the
``node`` directory of another checkout, for comparisons.
"""

import argparse
import base64
import contextlib
import gzip
import json
import os
import re
import resource
import select
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import hpack
from kvclient import Client
from kvclient.txn import op_put
from kvnode.mvcc.records import varint
from kvnode.pb import rpc_pb2 as pb
from kvtest.processes import ClusterProcesses, MemberProcess

__all__: list[str] = []

#: The time limit of an answer.
PATIENCE_S: Final = 30.0
MIB: Final = 2**20
PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes(3) + b"\x04" + bytes(5)
PUT, RANGE, TXN = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Txn"
WATCH, KEEP_ALIVE = "/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"

#: Sends requests until its standard input is closed. Prints the longest time between two answers, and the
#: most CPU time of the event loop between two answers, which does not depend on the load of the machine; both
#: in seconds.
PROBE: Final = """
import select, socket, sys, time
client = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
used = open(f"/proc/{sys.argv[2]}/task/{sys.argv[2]}/schedstat", "rb", buffering=0)
longest_s = most_s = last_s = last_used_s = 0.0
while not select.select([sys.stdin], [], [], 0.002)[0]:
    client.sendall(b"GET /livez HTTP/1.1\\r\\nHost: x\\r\\n\\r\\n")
    if not client.recv(4096):
        sys.exit("the connection was closed")
    now_s = time.perf_counter()
    used.seek(0)
    used_s = int(used.read().split()[0]) / 1e9
    if last_s:
        longest_s, most_s = max(longest_s, now_s - last_s), max(most_s, used_s - last_used_s)
    else:
        print("begun", flush=True)
    last_s, last_used_s = now_s, used_s
print(longest_s, most_s, flush=True)
"""


# A minimal client for HTTP/1.1 and HTTP/2.


def dial(port: int) -> socket.socket:
    client = socket.create_connection(("127.0.0.1", port))
    client.settimeout(PATIENCE_S)
    return client


def post(path: str, body: bytes) -> bytes:
    return b"POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s" % (path.encode(), len(body), body)


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


def chunked(path: str) -> bytes:
    return b"POST %s HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" % path.encode()


def sending(port: int, data: bytes) -> list[socket.socket]:
    client = dial(port)
    client.sendall(data)
    return [client]


def frame(kind: int, flags: int, stream_id: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream_id.to_bytes(4, "big") + payload


def message(payload: bytes, *, is_compressed: bool = False) -> bytes:
    return bytes((is_compressed,)) + len(payload).to_bytes(4, "big") + payload


class Http2:
    """A connection with the largest possible receive windows."""

    def __init__(self, port: int) -> None:
        self.socket = dial(port)
        self.next_stream = 1
        windows = frame(4, 0, 0, b"\0\4\x7f\xff\xff\xff") + frame(8, 0, 0, b"\x7f\xff\0\0")
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + windows)

    def call(self, path: str, data: bytes, *more: tuple[str, str], block: bytes = b"") -> list[socket.socket]:
        """Make a call. After the first frame, the server allows the others, even if they are large."""
        stream_id, self.next_stream = self.next_stream, self.next_stream + 2
        fields = [(":method", "POST"), (":scheme", "http"), (":path", path), ("te", "trailers"),
                  ("content-type", "application/grpc"), *more]  # fmt: skip
        head = frame(1, 4, stream_id, hpack.Encoder().encode(fields, huffman=False) + block)
        frames = [
            frame(0, int(at + 16384 >= len(data)), stream_id, data[at : at + 16384])
            for at in range(0, len(data), 16384)
        ]
        self.socket.sendall(head + frames[0])
        if len(data) > 400_000:
            time.sleep(0.2)
        self.socket.sendall(b"".join(frames[1:]))
        return [self.socket]


# The requests. Each function returns its connections. They are read until the member is idle.


def json_in_chunks(port: int) -> list[socket.socket]:
    """2 MB of a JSON value to /v3/watch, then 100 chunks of one byte"""
    clients = sending(port, chunked("/v3/watch") + chunk(b'{"x":[' + b"{}," * (2 * MIB // 3)))
    for _ in range(100):
        clients[0].sendall(chunk(b" "))
        time.sleep(0.002)
    return clients


def json_of_small_values(port: int) -> list[socket.socket]:
    """250 KB of requests like {} to /v3/watch"""
    return sending(port, chunked("/v3/watch") + chunk(b"{}" * 125_000) + chunk(b""))


def nested_operations(port: int) -> list[socket.socket]:
    """57 KB of nested deletes and puts in a transaction"""

    def operation(number: int) -> pb.RequestOp:
        key = b"%04x" % number
        if number % 2:
            return pb.RequestOp(request_put=pb.PutRequest(key=key))
        return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))

    outer = [
        pb.RequestOp(request_txn=pb.TxnRequest(success=[operation(64 * i + j) for j in range(64)]))
        for i in range(64)
    ]
    return Http2(port).call(TXN, message(pb.TxnRequest(success=outer).SerializeToString()))


def inflating(port: int) -> list[socket.socket]:
    """60 gRPC requests of 2 KB that inflate to 2 MB"""
    client = Http2(port)
    data = message(gzip.compress(b"\x0a\0" * (MIB - 100)), is_compressed=True)
    for _ in range(60):
        client.call(TXN, data, ("grpc-encoding", "gzip"))
    return [client.socket]


def empty_operations(port: int) -> list[socket.socket]:
    """2 MB of empty operations in a transaction"""
    return Http2(port).call(TXN, message(b"\x12\0" * (MIB - 100)))


def nested_empty_operations(port: int) -> list[socket.socket]:
    """2 MB of empty operations in a transaction within a transaction"""
    payload = b"\x0a\0\x12\0" * (MIB // 2 - 100)
    for tag in (b"\x12", b"\x22", b"\x12"):
        payload = tag + varint(len(payload)) + payload
    return Http2(port).call(TXN, message(payload))


def tiny_watches(port: int) -> list[socket.socket]:
    """400 KB of the smallest requests on a stream of watches"""
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest()).SerializeToString()
    return Http2(port).call(WATCH, message(create) * 57_000)


def tiny_renewals(port: int) -> list[socket.socket]:
    """400 KB of empty messages on a stream that renews leases"""
    return Http2(port).call(KEEP_ALIVE, message(b"") * 80_000)


def tiny_chunks(port: int) -> list[socket.socket]:
    """a body of HTTP/1.1 in 100,000 chunks of one byte"""
    return sending(port, chunked("/v3/kv/put") + chunk(b" ") * 100_000 + chunk(b""))


def json_operations(port: int) -> list[socket.socket]:
    """250 KB of JSON with empty operations of a transaction"""
    return sending(port, post("/v3/kv/txn", b'{"success":[' + b"{}," * 85_000 + b"{}]}"))


def large_json_operations(port: int) -> list[socket.socket]:
    """three times 4 MB of JSON with empty operations of a transaction"""
    request = post("/v3/kv/txn", b'{"success":[' + b"{}," * 1_300_000 + b"{}]}")
    return [client for _ in range(3) for client in sending(port, request)]


def wrong_json(port: int) -> list[socket.socket]:
    """250 KB of JSON with a mistake at the end"""
    return sending(port, post("/v3/kv/put", b'{"x":"' + b"x" * 250_000 + b"\n"))


def escaped_json(port: int) -> list[socket.socket]:
    """4 MB of escapes in a JSON string"""
    return sending(port, post("/v3/kv/put", b'{"x":"' + rb"\u0041" * 650_000 + b'"}'))


def long_number(port: int) -> list[socket.socket]:
    """a JSON number with a million digits"""
    return sending(port, post("/v3/kv/range", b'{"key":"YQ==","limit":1e' + b"0" * 1_000_000 + b"1}"))


def long_base64(port: int) -> list[socket.socket]:
    """2.7 MB of base64 with line ends"""
    value = base64.encodebytes(bytes(2_000_000)).replace(b"\n", rb"\n")
    return sending(port, post("/v3/kv/put", b'{"key":"YQ==","value":"' + value + b'"}'))


def many_headers(port: int) -> list[socket.socket]:
    """200 calls with 1,800 header fields each"""
    client = Http2(port)
    # Fields with a name and a value of one byte each, which are not added to the table.
    block = b"".join(b"\0\1%c\1%c" % (97 + i % 26, 97 + i // 26 % 26) for i in range(1800))
    for _ in range(200):
        client.call(PUT, message(b""), block=block)
    return [client.socket]


def pipelined(port: int) -> list[socket.socket]:
    """5,000 requests of HTTP/1.1 in one packet"""
    return sending(port, b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n" * 5000)


def many_connections(port: int) -> list[socket.socket]:
    """a thousand connections that ask for /metrics at once"""
    clients = [dial(port) for _ in range(1000)]
    for client in clients:
        client.sendall(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n")
    return clients


ATTACKS: Final[list[Callable[[int], list[socket.socket]]]] = [
    json_in_chunks,
    json_of_small_values,
    nested_operations,
    inflating,
    empty_operations,
    nested_empty_operations,
    tiny_watches,
    tiny_renewals,
    tiny_chunks,
    json_operations,
    large_json_operations,
    wrong_json,
    escaped_json,
    long_number,
    long_base64,
    many_headers,
    pipelined,
    many_connections,
]


# Requests to a member with much data, see ``fill``.

KEYS: Final = 50_000
LEASE: Final = 4711
LARGE: Final = pb.RangeRequest(key=b"large/", range_end=b"large0")


def grant_lease(port: int) -> None:
    lease = json.dumps({"ID": LEASE, "TTL": 36_000}).encode()
    urllib.request.urlopen(f"http://127.0.0.1:{port}/v3/lease/grant", lease, timeout=PATIENCE_S).close()


def fill(port: int) -> None:
    """Write 100 MiB of large values and 50,000 keys with a lease, and write and delete 50,000 others."""
    grant_lease(port)
    with Client(f"127.0.0.1:{port}", timeout_s=PATIENCE_S) as kv:
        for number in range(100):
            kv.put(f"large/{number:02}", os.urandom(MIB))
        for name, lease_id in (("held", LEASE), ("deleted", 0)):
            for start in range(0, KEYS, 100):
                keys = [f"{name}/{number:05}" for number in range(start, start + 100)]
                kv.txn(success=[op_put(key, "x" * 100, lease_id=lease_id) for key in keys])
        kv.delete_prefix("deleted/")


def large_answer(port: int) -> list[socket.socket]:
    """a range of 100 MiB"""
    return Http2(port).call(RANGE, message(LARGE.SerializeToString()))


def large_answer_in_transaction(port: int) -> list[socket.socket]:
    """the same range in a transaction"""
    request = pb.TxnRequest(success=[pb.RequestOp(request_range=LARGE)])
    return Http2(port).call(TXN, message(request.SerializeToString()))


def large_answer_after_put(port: int) -> list[socket.socket]:
    """the same range in a transaction that also writes"""
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"now"))
    request = pb.TxnRequest(success=[put, pb.RequestOp(request_range=LARGE)])
    return Http2(port).call(TXN, message(request.SerializeToString()))


def large_sorted(port: int) -> list[socket.socket]:
    """the same range, sorted by value"""
    request = pb.RangeRequest(key=LARGE.key, range_end=LARGE.range_end, sort_target="VALUE")
    return Http2(port).call(RANGE, message(request.SerializeToString()))


def large_json(port: int) -> list[socket.socket]:
    """the same range as JSON"""
    bounds = (base64.b64encode(LARGE.key), base64.b64encode(LARGE.range_end))
    return sending(port, post("/v3/kv/range", b'{"key":"%s","range_end":"%s"}' % bounds))


def sorted_keys(port: int) -> list[socket.socket]:
    """a range of 50,000 keys, sorted by value"""
    request = pb.RangeRequest(key=b"held/", range_end=b"held0", sort_target="VALUE", sort_order="DESCEND")
    return Http2(port).call(RANGE, message(request.SerializeToString()))


def keys_of_lease(port: int) -> list[socket.socket]:
    """the 50,000 keys of a lease"""
    request = pb.LeaseTimeToLiveRequest(ID=LEASE, keys=True)
    return Http2(port).call("/etcdserverpb.Lease/LeaseTimeToLive", message(request.SerializeToString()))


def late_watch(port: int, *, with_pairs: bool = False) -> list[socket.socket]:
    """a watch that starts with the deletion of 50,000 keys"""
    with Client(f"127.0.0.1:{port}") as kv:
        revision = kv.txn().header.revision
    create = pb.WatchCreateRequest(
        key=b"\0", range_end=b"\0", start_revision=revision, prev_kv=with_pairs, fragment=with_pairs
    )
    return Http2(port).call(WATCH, message(pb.WatchRequest(create_request=create).SerializeToString()))


def late_watch_with_pairs(port: int) -> list[socket.socket]:
    """the same with the deleted pairs, in fragments"""
    return late_watch(port, with_pairs=True)


def watched_deletion(port: int) -> list[socket.socket]:
    """the end of the lease, while a client watches its keys"""
    create = pb.WatchCreateRequest(key=b"held/", range_end=b"held0", prev_kv=True)
    watching = Http2(port).call(WATCH, message(pb.WatchRequest(create_request=create).SerializeToString()))
    request = pb.LeaseRevokeRequest(ID=LEASE)
    return watching + Http2(port).call(
        "/etcdserverpb.Lease/LeaseRevoke", message(request.SerializeToString())
    )


def many_large_answers(port: int) -> list[socket.socket]:
    """200 transactions at once that each write and return 1 MiB"""
    client = Http2(port)
    request = pb.TxnRequest(
        success=[{"request_put": {"key": b"now"}}, {"request_range": {"key": b"large/00"}}]
    )
    for _ in range(200):
        client.call(TXN, message(request.SerializeToString()))
    return [client.socket]


def many_previous_values(port: int) -> list[socket.socket]:
    """100 puts at once that each return the previous 1 MiB"""
    client = Http2(port)
    for number in range(100):
        client.call(PUT, message(pb.PutRequest(key=b"large/%02d" % number, prev_kv=True).SerializeToString()))
    return [client.socket]


def copies(port: int) -> list[socket.socket]:
    """a transaction that copies 100 MiB with ignore_value"""
    puts = [{"request_put": {"key": b"large/%02d" % number, "ignore_value": True}} for number in range(100)]
    return Http2(port).call(TXN, message(pb.TxnRequest(success=puts).SerializeToString()))


OF_MUCH_DATA: Final = [
    large_answer,
    large_answer_in_transaction,
    large_sorted,
    large_json,
    sorted_keys,
    keys_of_lease,
    late_watch,
    late_watch_with_pairs,
    large_answer_after_put,
    watched_deletion,
    many_large_answers,
    copies,
    many_previous_values,
]


# Requests to a member with long keys, see ``fill_long_keys``.

LONG: Final[dict[str, Any]] = {"key": b"long/", "range_end": b"long0"}


def fill_long_keys(port: int) -> None:
    """Write 100 keys of 1 MiB each, and as many with a lease."""
    with Client(f"127.0.0.1:{port}", timeout_s=PATIENCE_S) as kv:
        grant_lease(port)
        for name, lease_id in (("long", 0), ("held", LEASE)):
            for number in range(100):
                kv.put(f"{name}/{number:02}{os.urandom(MIB // 2).hex()}", "", lease_id=lease_id)


def long_keys(port: int) -> list[socket.socket]:
    """a range of 100 keys of 1 MiB each"""
    return Http2(port).call(RANGE, message(pb.RangeRequest(keys_only=True, **LONG).SerializeToString()))


def long_keys_sorted(port: int) -> list[socket.socket]:
    """the newest of these keys"""
    request = pb.RangeRequest(limit=1, sort_target="MOD", sort_order="DESCEND", **LONG)
    return Http2(port).call(RANGE, message(request.SerializeToString()))


def long_keys_compared(port: int) -> list[socket.socket]:
    """a transaction that compares these keys"""
    compare = pb.Compare(target="VERSION", version=1, **LONG)
    request = pb.TxnRequest(compare=[compare], success=[{"request_put": {"key": b"now"}}])
    return Http2(port).call(TXN, message(request.SerializeToString()))


def long_keys_deleted(port: int) -> list[socket.socket]:
    """the deletion of these keys"""
    request = pb.DeleteRangeRequest(**LONG)
    return Http2(port).call("/etcdserverpb.KV/DeleteRange", message(request.SerializeToString()))


def long_keys_of_lease(port: int) -> list[socket.socket]:
    """the keys of a lease with 100 such keys"""
    return keys_of_lease(port)


def long_keys_revoked(port: int) -> list[socket.socket]:
    """the end of that lease, while a client watches its keys"""
    return watched_deletion(port)


def long_keys_compacted(port: int) -> list[socket.socket]:
    """the compaction of all these changes"""
    with Client(f"127.0.0.1:{port}") as kv:
        request = pb.CompactionRequest(revision=kv.put("now", ""), physical=True)
    return Http2(port).call("/etcdserverpb.KV/Compact", message(request.SerializeToString()))


OF_LONG_KEYS: Final = [
    long_keys,
    long_keys_sorted,
    long_keys_compared,
    long_keys_deleted,
    long_keys_of_lease,
    long_keys_revoked,
    long_keys_compacted,
]


# The measurement.


def enable_auth(port: int) -> None:
    for path, fields in (
        ("user/add", {"name": "root", "password": "secret"}),
        ("role/add", {"name": "root"}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("enable", {}),
    ):
        body = json.dumps(fields).encode()
        urllib.request.urlopen(f"http://127.0.0.1:{port}/v3/auth/{path}", body, timeout=PATIENCE_S).close()


def busy_s(member: MemberProcess, *, waits: bool = False) -> float:
    """Return the CPU time of the member's threads; with ``waits``, also the time they waited for a CPU."""
    total_ns = 0
    for path in Path(f"/proc/{member.pid}/task").glob("*/schedstat"):
        with contextlib.suppress(OSError):  # the thread has ended
            worked_ns, waited_ns, _ = map(int, path.read_text().split())
            total_ns += worked_ns + (waited_ns if waits else 0)
    return total_ns / 1e9


def read_until_idle(member: MemberProcess, clients: list[socket.socket]) -> None:
    """Read the answers until the member is almost idle for half a second."""
    poll = select.poll()
    for client in clients:
        poll.register(client, select.POLLIN)
    by_number = {client.fileno(): client for client in clients}
    end_s = time.monotonic() + PATIENCE_S
    while time.monotonic() < end_s and member.is_running:
        before_s, until_s = busy_s(member, waits=True), time.monotonic() + 0.5
        while time.monotonic() < until_s:
            for number, _ in poll.poll(50):
                try:
                    data = by_number[number].recv(MIB)
                except OSError:
                    data = b""
                if not data:
                    poll.unregister(number)
        if busy_s(member, waits=True) - before_s < 0.2:  # the probe alone can cause half of that
            return


def attempt(member: MemberProcess, port: int, attack: Callable[[int], list[socket.socket]]) -> str:
    words = [sys.executable, "-c", PROBE, str(port), str(member.pid)]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as probe:
        assert probe.stdin is not None
        assert probe.stdout is not None
        probe.stdout.readline()
        cpu_s = busy_s(member)
        note = ""
        clients: list[socket.socket] = []
        try:
            clients = attack(port)
        except OSError as error:
            note = f" ({error})"
        read_until_idle(member, clients)
        for client in clients:
            client.close()
        if not member.is_running:
            probe.kill()
            return "the member has crashed | |"
        cpu_s = busy_s(member) - cpu_s
        probe.stdin.close()
        longest_s, most_s = map(float, probe.stdout.readline().split())
    return f"{1000 * most_s:,.0f} ms | {1000 * longest_s:,.0f} ms | {cpu_s:.1f} s{note}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="a regular expression for the names of the requests")
    parser.add_argument("--auth", action=argparse.BooleanOptionalAction, default=True)
    parser.add_argument("--source", default="node", help="the directory with the code of the member")
    arguments = parser.parse_args()
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    os.environ["PYTHONPATH"] = str(Path(arguments.source).resolve())
    print(
        "| request | event loop busy | longest wait | CPU |\n|---|---|---|---|",
        flush=True,
    )
    for attacks, prepare in (
        (ATTACKS, enable_auth if arguments.auth else None),
        (OF_MUCH_DATA, fill),
        (OF_LONG_KEYS, fill_long_keys),
    ):
        chosen = [attack for attack in attacks if re.search(arguments.only, attack.__name__)]
        if not chosen:
            continue
        with tempfile.TemporaryDirectory() as directory, ClusterProcesses(Path(directory)) as cluster:
            member = cluster[0]
            port = int(member.client_url.rpartition(":")[2])
            if prepare is not None:
                prepare(port)
            for attack in chosen:
                print(f"| {attack.__doc__} | {attempt(member, port, attack)} |", flush=True)


if __name__ == "__main__":
    main()
