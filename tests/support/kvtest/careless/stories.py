"""Ordinary users, whom no guard may harm.

- Nobody is refused while memory is free.
- What doesn't grow is never refused.
- The cluster recovers without a person, once its users' own compactions and expiries have run.
"""

import itertools
import os
import socket
import struct

from kvnode.pb import rpc_pb2 as pb
from kvtest.careless.stage import Stage, under
from kvtest.waiting import wait_until

__all__ = ["STORIES"]


def _swap(key: bytes, mod_revision: int, **fields: object) -> dict:
    return {
        "compare": [{"key": key, "target": "MOD", "mod_revision": mod_revision}],
        "success": [{"request_put": {"key": key, "value": b"v", **fields}}],
        "failure": [{"request_range": {"key": key}}],
    }


def _update(stage: Stage, key: bytes, **fields: object) -> None:
    found = stage.call("KV.Range", key=key).kvs
    stage.call("KV.Txn", **_swap(key, found[0].mod_revision if found else 0, **fields))


def _run_kubernetes(stage: Stage) -> None:
    """Make the small writes of five minutes, and the one that precedes a compaction."""
    for _ in range(30):
        _update(stage, b"/registry/masterleases/10.0.0.1", lease=stage.call("Lease.LeaseGrant", TTL=15).ID)
        _update(stage, b"/registry/pods/default/web-" + os.urandom(4).hex().encode())
        for _ in range(5):
            _update(stage, b"/registry/leases/kube-system/kube-scheduler")
    _update(stage, b"compact_rev_key")


def _fill_to_warning(stage: Stage) -> int:
    for number in itertools.count(0, 5):
        stage.fill(b"/inventory/devices/", range(number, number + 5))
        if stage.warns:
            break
    return number + 5


def undo(stage: Stage) -> None:
    """Near the warning, somebody deletes a twentieth of the keys by mistake."""
    stage.start(quota_compaction="true", quota_compaction_min_revisions=100_000)
    batches = _fill_to_warning(stage) // 20
    stage.fill(b"/inventory/sites/", range(batches))
    before = stage.call("KV.DeleteRange", **under(b"/inventory/sites/")).header.revision - 1
    lease = stage.call("Lease.LeaseGrant", TTL=5).ID  # the time until somebody notices
    wait_until(lambda: stage.call("Lease.LeaseTimeToLive", ID=lease).TTL < 0)
    found = stage.call("KV.Range", **under(b"/inventory/sites/"), revision=before, count_only=True)
    assert found.count == 100 * batches


def rewrite(stage: Stage) -> None:
    """An API server rewrites all its objects between two compactions."""
    stage.start()
    _run_kubernetes(stage)
    batches = stage.batches(0.21)
    stage.fill(b"/registry/secrets/", batches)
    stage.flood(lambda n: stage.puts(b"/registry/secrets/", n % len(batches)))
    _run_kubernetes(stage)
    stage.compact()
    stage.recovers(b"/registry/secrets/")


def events(stage: Stage) -> None:
    """An API server gets a flood of Events, and has to keep its place in the Service `kubernetes`."""
    stage.start()
    lease = stage.call("Lease.LeaseGrant", TTL=3660).ID
    stage.flood(lambda n: stage.puts(b"/registry/events/", n, lease=lease))
    _run_kubernetes(stage)
    stage.call("Lease.LeaseRevoke", ID=lease)  # an hour later
    _run_kubernetes(stage)
    stage.compact()
    stage.recovers(b"/registry/events/")


def proxy(stage: Stage) -> None:
    """Twenty programs share a proxy's address, and one of them leaks keys in ever new folders."""
    stage.start()
    stage.flood(lambda n: stage.puts(b"/jobs/%d/" % n, n))
    for program, turn in itertools.product(range(20), range(5)):
        lease = stage.call("Lease.LeaseGrant", TTL=60).ID
        stage.call("Lock.Lock", name=b"/apps/%d/lock" % program, lease=lease)
        _update(stage, b"/apps/%d/state" % program)
        stage.call("KV.Put", key=b"/apps/%d/result-%d" % (program, turn))
        stage.call("Lease.LeaseRevoke", ID=lease)


def queue(stage: Stage) -> None:
    """A queue fills up while its workers are away.  They come back, and the producer goes on."""
    stage.start(quota_compaction="true")
    count = stage.flood(lambda n: stage.puts(b"/queue/jobs/", n))
    for number in range(count // 2):
        lease = stage.call("Lease.LeaseGrant", TTL=60).ID
        stage.call("KV.Put", key=b"/queue/claims/%d" % number, lease=lease)
        stage.call("KV.DeleteRange", **under(b"/queue/jobs/%06d-" % number))
        stage.call("Lease.LeaseRevoke", ID=lease)
        if number > count // 8 and number % 2:
            stage.fill(b"/queue/jobs/", [count + number])


def restore(stage: Stage) -> None:
    """A healthy store of short keys is restored, with the revision that `autoRestore` gives after 14 days."""
    stage.start(quota_compaction="true")
    stage.key_bytes = 28
    stage.fill(b"/inventory/devices/", stage.batches(0.15))
    assert not stage.warns
    stage.restore()
    _run_kubernetes(stage)
    stage.fill(b"/inventory/devices/", range(50))
    stage.fill(b"/inventory/sites/", range(50))
    assert not stage.warns


def upgrade(stage: Stage) -> None:
    """Members without a guard, like those of 0.3.0, have stored much.  Then they get one."""
    stage.resize(2 * stage.limit_mib)
    stage.start()
    stage.fill(b"/inventory/devices/", stage.batches(0.16))
    stage.cluster.stop()
    stage.resize(stage.limit_mib // 2)
    stage.start()
    _run_kubernetes(stage)
    stage.fill(b"/inventory/sites/", stage.batches(0.02))


def inheritance(stage: Stage) -> None:
    """0.3.0 has filled a larger limit beyond today's capacity.  The store works on, and survives a flood."""
    limit_mib = 512
    stage.resize(2 * limit_mib)
    stage.key_bytes = 2000
    stage.start()
    stage.fill(b"/inventory/devices/", stage.batches(0.35))
    stage.cluster.stop()
    stage.resize(limit_mib)
    stage.start()
    _run_kubernetes(stage)
    stage.fill(b"/inventory/sites/", stage.batches(0.02))
    stage.flood(lambda n: stage.puts(b"/inventory/more/", n))
    stage.start()
    _run_kubernetes(stage)
    stage.call("KV.DeleteRange", **under(b"/inventory/"))
    stage.compact()
    stage.recovers(b"/inventory/sites/")


def resize(stage: Stage) -> None:
    """The limit is lowered under running members, and raised again once they refuse."""
    stage.resize(8 * stage.limit_mib)
    stage.start()
    stage.resize(stage.limit_mib // 8)
    stage.flood(lambda n: stage.puts(b"/inventory/devices/", n))
    stage.resize(3 * stage.limit_mib)
    stage.recovers(b"/inventory/sites/")


def neighbour(stage: Stage) -> None:
    """Another host leaves its answers unread, while a compare-and-swap of a large value loses."""

    def frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
        return len(body).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + body

    stage.start()
    value, member = os.urandom(1_200_000), stage.cluster[0]
    stage.call("KV.Put", key=b"large", value=value)
    fields = {b":method": b"POST", b":scheme": b"http", b":path": b"/etcdserverpb.KV/Range"}
    fields |= {b":authority": b"member", b"content-type": b"application/grpc", b"te": b"trailers"}
    head = b"".join(b"\0%c%b%c%b" % (len(name), name, len(text), text) for name, text in fields.items())
    get = pb.RangeRequest(key=b"large").SerializeToString()
    address = (member.host, int(member.client_url.rpartition(":")[2]))
    with socket.create_connection(address, source_address=("127.0.0.2", 0)) as stalled:
        stalled.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b"") + frame(4, 1, 0, b""))
        for stream in range(1, stage.limit_mib * 5 // 8, 2):
            stalled.sendall(frame(1, 4, stream, head) + frame(0, 1, stream, len(get).to_bytes(5) + get))
            for _ in stage.cluster:
                stage.call("KV.Range", key=b"large")  # waits behind the neighbour's read
                lost = stage.call("KV.Txn", **_swap(b"large", 1))
                assert not lost.succeeded
                assert lost.responses[0].response_range.kvs[0].value == value


STORIES = {
    story.__name__: story
    for story in (undo, rewrite, events, proxy, queue, restore, upgrade, inheritance, resize, neighbour)
}
