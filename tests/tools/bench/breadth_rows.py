"""What `breadth` times. Rows that change the store come last."""

import asyncio
import re
import shutil
import subprocess
import threading
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from operator import methodcaller

from breadth_side import DATA, Side
from clients import PEERS
from google.protobuf.message import Message
from kvclient.keys import prefix_end
from kvclient.txn import compare_version, op_get, op_put
from kvnode.pb import lock_pb2
from kvnode.pb import rpc_pb2 as pb
from kvtest.console import running_console

END, TEXT, PATIENT = prefix_end(DATA), DATA.decode(), "--command-timeout=120s"
Range = pb.RangeRequest


@dataclass(frozen=True)
class Row:
    name: str
    #: Returns the seconds of one call.
    time: Callable[[Side], float]
    has_peer: bool = True
    is_repeatable: bool = True


def timed(work: Callable[[Side], object], calls: int = 1) -> Callable[[Side], float]:
    def seconds(side: Side) -> float:
        begun_s = time.perf_counter()
        for _ in range(calls):
            work(side)
        return (time.perf_counter() - begun_s) / calls

    return seconds


# -- gRPC ----------------------------------------------------------------------


def listed(**options: object) -> Callable[[Side], bytes]:
    return lambda side: side.call("KV/Range", Range(key=DATA, range_end=END, **options))


def list_some(side: Side, count: int) -> None:
    first = side.random.randrange(side.shape.keys - count)
    side.call("KV/Range", Range(key=side.shape.key(first), range_end=side.shape.key(first + count)))


def list_in_pages(side: Side) -> None:
    for first in range(0, side.shape.keys, 500):
        page = Range(key=side.shape.key(first), range_end=END, limit=500, revision=side.old_revision)
        side.call("KV/Range", page)


def nested(depth: int) -> pb.TxnRequest:
    inner = [pb.RequestOp(request_txn=nested(depth - 1))] if depth else []
    put = op_put(f"/nested/{depth}", "value")
    return pb.TxnRequest(compare=[compare_version("/none", "=", 0)], success=[put, *inner])


def watch(side: Side, requests: list[pb.WatchCreateRequest], events: int) -> None:
    """Return when all watches exist, and so many events have arrived."""
    is_done = threading.Event()

    def send() -> Iterator[bytes]:
        yield from (pb.WatchRequest(create_request=each).SerializeToString() for each in requests)
        is_done.wait()

    stream = side.channel.stream_stream("/etcdserverpb.Watch/Watch", None, pb.WatchResponse.FromString)(
        send(), metadata=side.metadata
    )
    missing = len(requests) + events
    while missing > 0:
        response = next(stream)
        missing -= response.created + len(response.events)
    is_done.set()
    stream.cancel()


def replay(side: Side) -> None:
    watch(side, [pb.WatchCreateRequest(key=DATA, range_end=END, start_revision=1)], side.shape.keys)


def create_watches(side: Side) -> None:
    watch(side, [pb.WatchCreateRequest(key=side.any_key()) for _ in range(side.shape.keys // 100)], 0)


def grant_and_revoke(side: Side) -> None:
    lease = pb.LeaseGrantResponse.FromString(side.call("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=60)))
    side.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease.ID))


def lock_and_unlock(side: Side) -> float:
    lease = pb.LeaseGrantResponse.FromString(side.call("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=600)))

    def cycle(side: Side) -> None:
        held = side.call("Lock/Lock", lock_pb2.LockRequest(name=b"/lock", lease=lease.ID), "v3lockpb")
        key = lock_pb2.LockResponse.FromString(held).key
        side.call("Lock/Unlock", lock_pb2.UnlockRequest(key=key), "v3lockpb")

    return timed(cycle, 100)(side)


def lock_and_unlock_together(side: Side) -> float:
    """Each client has its own lock and lease."""
    grant = pb.LeaseGrantRequest(TTL=600)
    leases = [pb.LeaseGrantResponse.FromString(side.call("Lease/LeaseGrant", grant)).ID for _ in range(100)]

    def together(method: str, requests: list[Message]) -> list[bytes]:
        call = side.channel.unary_unary(f"/v3lockpb.Lock/{method}")
        calls = [call.future(request.SerializeToString(), metadata=side.metadata) for request in requests]
        return [each.result() for each in calls]

    def cycle(_: Side) -> None:
        held = together("Lock", [lock_pb2.LockRequest(name=b"/lock%d" % each, lease=each) for each in leases])
        keys = (lock_pb2.LockResponse.FromString(each).key for each in held)
        together("Unlock", [lock_pb2.UnlockRequest(key=key) for key in keys])

    return timed(cycle, 10)(side) / len(leases)


def small(name: str, method: str, request: Callable[[Side], object]) -> Row:
    return Row(f"gRPC: {name}", timed(lambda side: side.call(method, request(side)), 200))


def last(name: str, method: str, request: Callable[[Side], object]) -> Row:
    return Row(f"gRPC: {name}", timed(lambda side: side.call(method, request(side))), is_repeatable=False)


def delete_share(side: Side, first: int, prev_kv: bool) -> pb.DeleteRangeRequest:
    start, stop = (side.shape.key(side.shape.keys * tenth // 10) for tenth in (first, first + 3))
    return pb.DeleteRangeRequest(key=start, range_end=stop, prev_kv=prev_kv)


_READS = [
    small("get", "KV/Range", lambda side: Range(key=side.any_key())),
    small(
        "get at an old revision",
        "KV/Range",
        lambda side: Range(key=side.any_key(), revision=side.old_revision),
    ),
    small("status", "Maintenance/Status", lambda _: pb.StatusRequest()),
    small("member list", "Cluster/MemberList", lambda _: pb.MemberListRequest()),
    small(
        "transaction of 100 gets",
        "KV/Txn",
        lambda side: pb.TxnRequest(success=[op_get(side.shape.key(n)) for n in range(100)]),
    ),
    Row("gRPC: list all", timed(listed())),
    Row("gRPC: list all at an old revision", timed(lambda side: listed(revision=side.old_revision)(side))),
    Row("gRPC: list all in pages of 500", timed(list_in_pages)),
    Row("gRPC: list only the keys", timed(listed(keys_only=True))),
    Row("gRPC: list sorted by value", timed(listed(sort_target=Range.VALUE, sort_order=Range.ASCEND))),
    Row("gRPC: list a tenth", timed(lambda side: list_some(side, side.shape.keys // 10))),
    Row("gRPC: list 100 keys", timed(partial(list_some, count=100), 50)),
    Row("gRPC: newest 10", timed(listed(sort_target=Range.MOD, sort_order=Range.DESCEND, limit=10))),
    Row("gRPC: count", timed(listed(count_only=True), 5)),
    Row("gRPC: hashkv", timed(lambda side: side.call("Maintenance/HashKV", pb.HashKVRequest()))),
    Row("gRPC: watch replays all", timed(replay)),
    Row("gRPC: a watch on every hundredth key", timed(create_watches)),
]
_WRITES = [
    small("put", "KV/Put", lambda side: pb.PutRequest(key=b"/put", value=side.value())),
    small("transaction nested five deep", "KV/Txn", lambda _: nested(5)),
    Row("gRPC: grant and revoke a lease", timed(grant_and_revoke, 100)),
    Row("gRPC: lock and unlock", lock_and_unlock),
    Row("gRPC: lock and unlock, 100 clients", lock_and_unlock_together),
]
_REMOVALS = [
    last("delete three tenths", "KV/DeleteRange", partial(delete_share, first=0, prev_kv=False)),
    last("delete three tenths, with values", "KV/DeleteRange", partial(delete_share, first=3, prev_kv=True)),
    last(
        "compaction", "KV/Compact", lambda side: pb.CompactionRequest(revision=current(side), physical=True)
    ),
    last("defragmentation", "Maintenance/Defragment", lambda _: pb.DefragmentRequest()),
]


def current(side: Side) -> int:
    return pb.RangeResponse.FromString(side.call("KV/Range", Range(key=b"/none"))).header.revision


# -- the JSON gateway ----------------------------------------------------------


def encoded(**fields: bytes) -> dict[str, str]:
    return {name: b64encode(value).decode() for name, value in fields.items()}


_HTTP = [
    Row("HTTP: health", timed(lambda side: side.http("/health"), 200)),
    Row("HTTP: get", timed(lambda side: side.http("/v3/kv/range", encoded(key=side.any_key())), 200)),
    Row(
        "HTTP: put",
        timed(lambda side: side.http("/v3/kv/put", encoded(key=b"/put", value=side.value())), 200),
    ),
    Row("HTTP: list all", timed(lambda side: side.http("/v3/kv/range", encoded(key=DATA, range_end=END)))),
]

# -- kvctl ---------------------------------------------------------------------


def command(name: str, *words: str, calls: int = 1, has_peer: bool = True, stdin: bytes = b"") -> Row:
    return Row(f"kvctl {name}", timed(lambda side: side.run(*words, stdin=stdin), calls), has_peer)


def replay_as_json(side: Side) -> None:
    words = side.command("watch", "--prefix", TEXT, "--rev=1", "-w", "json")
    with subprocess.Popen(words, stdout=subprocess.PIPE, env=side.environment()) as process:
        missing = side.shape.keys
        while missing > 0:
            line = process.stdout.readline()
            assert line
            missing -= line.count(b'"kv":')
        process.kill()


def on_snapshot(action: str) -> Callable[[Side], float]:
    def seconds(side: Side) -> float:
        file, restored = side.folder / "snapshot", side.folder / "restored"
        if not file.exists():
            side.run("snapshot", "save", file)
        shutil.rmtree(restored, ignore_errors=True)
        more = ["--data-dir", restored] if action == "restore" else []
        return timed(lambda side: side.run("snapshot", action, file, *more, is_offline=True))(side)

    return seconds


def export(side: Side) -> None:
    side.run("export", TEXT, side.folder / "keys.json")


def compare_export(side: Side) -> float:
    export(side)
    return timed(lambda side: side.run("import", side.folder / "keys.json", "--dry-run"))(side)


def back_up(side: Side) -> None:
    shutil.rmtree(side.folder / "archive", ignore_errors=True)
    side.run("backup", "run", side.folder / "archive")


def restore_backup(side: Side) -> float:
    back_up(side)
    shutil.rmtree(restored := side.folder / "restored", ignore_errors=True)
    words = "backup", "restore", side.folder / "archive", "--data-dir", restored
    return timed(lambda side: side.run(*words, is_offline=True))(side)


def plan_rollback(side: Side) -> None:
    side.run("rollback", TEXT, f"--revision={side.old_revision}", "--dry-run")


def search(side: Side) -> float:
    with running_console([side.endpoint]) as console:
        return timed(lambda _: asyncio.run(console.call("search", key=TEXT, text="?", in_values=True)))(side)


_ALL = "get", "--prefix", TEXT, PATIENT
_COMMANDS = [
    command("get KEY", "get", "/put", calls=5),
    command("get --prefix, ten keys", "get", "--prefix", f"{TEXT}000001", calls=5),
    command("put", "put", "/put", "value", calls=5),
    command("del", "del", "/none", calls=5),
    command("txn", "txn", calls=3, stdin=b'version("/none") = "0"\n\nput /put value\n\n\n'),
    command("lease grant", "lease", "grant", "600", calls=3),
    command("lock", "lock", "/lock", "true", calls=3),
    command("member list", "member", "list", calls=3),
    command("endpoint status", "endpoint", "status", calls=3),
    command("get all", *_ALL),
    command("get all, JSON", *_ALL, "-w", "json"),
    command("get all, fields", *_ALL, "-w", "fields"),
    command("get all, hex", *_ALL, "--hex"),
    Row("kvctl watch replays all, JSON", timed(replay_as_json)),
    Row("kvctl snapshot save", timed(lambda side: side.run("snapshot", "save", side.folder / "snapshot"))),
    Row("kvctl snapshot status", on_snapshot("status")),
    Row("kvctl snapshot restore", on_snapshot("restore")),
    command("top", "top", TEXT, "--once", has_peer=False),
    Row("kvctl export", timed(export), has_peer=False),
    Row("kvctl import --dry-run", compare_export, has_peer=False, is_repeatable=False),
    Row("kvctl rollback --dry-run", timed(plan_rollback), has_peer=False),
    Row("kvctl backup run", timed(back_up), has_peer=False),
    Row("kvctl backup restore", restore_backup, has_peer=False),
    Row("console: search the values", search, has_peer=False),
]

# -- Python --------------------------------------------------------------------


def in_python(module: str, row: str, side: Side) -> float:
    return side.time_in_python(module if side.is_ours else PEERS[module], row)


_PYTHON = [
    Row(f"{module}: {row}", partial(in_python, module, row))
    for module in PEERS
    for row in ("get", "put", "compare_and_swap", "update", "lease", "lock", "get_prefix", "view", "change")
]

_BY_CERTIFICATE = [
    Row(f"kvctl {name}, only a certificate", timed(methodcaller("run", name, *words, login="certificate"), 5))
    for name, *words in (("get", "/put"), ("put", "/put", "value"), ("del", "/none"))
]
_NOT_BY_DEFAULT = re.compile(r"status|hashkv|compaction|defragmentation|snapshot|top|backup|console|\.aio")


def rows_for(setup: str) -> list[Row]:
    reads, writes = [*_READS, *_HTTP, *_COMMANDS], [*_PYTHON, *_WRITES, *_REMOVALS]
    if setup == "open":
        return reads + writes
    return [row for row in (*reads, *_BY_CERTIFICATE, *writes) if not _NOT_BY_DEFAULT.search(row.name)]
