"""What the careless user does."""

import random
from collections.abc import Callable
from dataclasses import dataclass

__all__ = ["ALL", "CALLS", "KNOWN", "LEASE", "OWN", "WAITING", "Pattern", "draw", "puts"]

OWN = b"/apps/careless/"
ALL = {"key": OWN, "range_end": b"/apps/careless0"}
#: The keys that exist before the pattern begins.
OLD = {"key": OWN + b"old/", "range_end": OWN + b"old0"}
LEASE = 1 << 40
DAY_S = 86_400


@dataclass(frozen=True)
class Pattern:
    calls: tuple[str, ...]
    workers: int = 8
    key_bytes: int = 40
    value_bytes: int = 2
    old_keys: int = 0
    #: "bytes" limits each application.  "rate" limits a prefix that both users share.
    quota: str = ""
    #: How many members it talks to.
    members: int = 3
    #: Whether other keys fill the memory before it begins.
    is_full: bool = False

    def key(self, n: int, i: int = 0, folder: bytes = b"new") -> bytes:
        return (OWN + b"%b/%09d/%03d" % (folder, n, i)).ljust(self.key_bytes, b"x")

    def value(self, n: int) -> bytes:
        return random.Random(n).randbytes(self.value_bytes)


def puts(p: Pattern, n: int, folder: bytes = b"new", **more: int) -> dict:
    count, value = min(100, 10**6 // (p.key_bytes + p.value_bytes)), p.value(n)
    return _txn(
        *({"request_put": {"key": p.key(n, i, folder), "value": value, **more}} for i in range(count))
    )


def _txn(*ops: dict, **more: object) -> dict:
    return {"success": list(ops), **more}


def _batch(n: int) -> dict:
    return {"key": OWN + b"new/%09d/" % n, "range_end": OWN + b"new/%09d0" % n}


_HOT = {"key": OWN + b"hot"}
_TOUCH = {"request_put": {"key": OWN + b"touched"}}
_OLDEST = {**OLD, "limit": 1, "sort_order": "ASCEND", "sort_target": "CREATE"}
_UNCHANGED = {**OLD, "target": "MOD", "result": "LESS", "mod_revision": 2**60}
_DIFFERENT = {**OLD, "target": "VALUE", "result": "NOT_EQUAL", "value": b"?"}
_LEADER = {"name": OWN + b"old", "key": OWN + b"old/1", "rev": 1, "lease": LEASE}

#: By name: the method, and its request in the nth repetition.
CALLS: dict[str, tuple[str, Callable[[Pattern, int], dict]]] = {
    "add a key": ("KV.Put", lambda p, n: {"key": p.key(n), "value": p.value(n)}),
    "add keys": ("KV.Txn", puts),
    "add keys to a lease": ("KV.Txn", lambda p, n: puts(p, n, lease=LEASE)),
    "spread a lease": (
        "KV.Put",
        lambda p, n: {"key": b"/jobs/%d" % n if n % 2 else p.key(n), "lease": LEASE},
    ),
    "add a folder": ("KV.Put", lambda p, n: {"key": b"/jobs/%d/state" % n}),
    "rewrite a key": ("KV.Put", lambda p, n: {**_HOT, "value": p.value(n)}),
    "rewrite keys": ("KV.Txn", lambda p, n: puts(p, 0)),
    "swap a key": ("KV.Put", lambda p, n: {**_HOT, "value": p.value(n), "prev_kv": True}),
    "copy a value": ("KV.Put", lambda p, n: {**_HOT, "ignore_value": True}),
    "write elsewhere": ("KV.Put", lambda p, n: {"key": b"/forbidden", "value": p.value(n)}),
    "write no key": ("KV.Put", lambda p, n: {"value": p.value(n)}),
    "delete keys": ("KV.DeleteRange", lambda p, n: _batch(n)),
    "take all keys": ("KV.DeleteRange", lambda p, n: {**ALL, "prev_kv": True}),
    "take Go's mutex": ("KV.Txn", lambda p, n: _txn(_TOUCH, {"request_range": _OLDEST})),
    "write and sort often": ("KV.Txn", lambda p, n: _txn(*[{"request_range": _OLDEST}] * 127, _TOUCH)),
    "compare revisions": ("KV.Txn", lambda p, n: _txn(_TOUCH, compare=[_UNCHANGED])),
    "compare values": ("KV.Txn", lambda p, n: _txn(_TOUCH, compare=[_DIFFERENT])),
    "only compare": ("KV.Txn", lambda p, n: _txn(compare=[_DIFFERENT])),
    "write and list": ("KV.Txn", lambda p, n: _txn(_TOUCH, {"request_range": OLD})),
    "write and get": ("KV.Txn", lambda p, n: _txn(_TOUCH, *[{"request_range": _HOT}] * 20)),
    "get": ("KV.Range", lambda p, n: _HOT),
    "list": ("KV.Range", lambda p, n: ALL),
    "list keys": ("KV.Range", lambda p, n: {**ALL, "keys_only": True, "serializable": True}),
    "list the past": ("KV.Range", lambda p, n: {**ALL, "limit": 10, "revision": 3}),
    "sort values": ("KV.Range", lambda p, n: {**_OLDEST, "sort_target": "VALUE"}),
    "stream a list": ("KV.RangeStream", lambda p, n: ALL),
    "compact": ("KV.Compact", lambda p, n: {"revision": n}),
    "watch": ("Watch.Watch", lambda p, n: {"create_request": {**ALL, "prev_kv": True}}),
    "watch the past": ("Watch.Watch", lambda p, n: {"create_request": {**ALL, "start_revision": 1}}),
    "watch a key's past": ("Watch.Watch", lambda p, n: {"create_request": {**_HOT, "start_revision": 1}}),
    "grant a lease": ("Lease.LeaseGrant", lambda p, n: {"ID": n + 1, "TTL": DAY_S}),
    "grant a short lease": ("Lease.LeaseGrant", lambda p, n: {"TTL": 1}),
    "revoke a lease": ("Lease.LeaseRevoke", lambda p, n: {"ID": n + 1}),
    "renew a lease": ("Lease.LeaseKeepAlive", lambda p, n: {"ID": LEASE}),
    "list a lease's keys": ("Lease.LeaseTimeToLive", lambda p, n: {"ID": LEASE, "keys": True}),
    "list leases": ("Lease.LeaseLeases", lambda p, n: {}),
    "take a new lock": ("Lock.Lock", lambda p, n: {"name": p.key(n)}),
    "wait for a lock": ("Lock.Lock", lambda p, n: {"name": OWN + b"old"}),
    "unlock": ("Lock.Unlock", lambda p, n: {"key": p.key(n)}),
    "campaign": (
        "Election.Campaign",
        lambda p, n: {"name": p.key(n, 1), "lease": LEASE, "value": p.value(n)},
    ),
    "proclaim": ("Election.Proclaim", lambda p, n: {"leader": _LEADER, "value": p.value(n)}),
    "resign": ("Election.Resign", lambda p, n: {"leader": _LEADER}),
    "ask who leads": ("Election.Leader", lambda p, n: {"name": OWN + b"old"}),
    "observe": ("Election.Observe", lambda p, n: {"name": OWN + b"old"}),
    "log in": ("Auth.Authenticate", lambda p, n: {"name": "careless", "password": "careless"}),
    "ask for its user": ("Auth.UserGet", lambda p, n: {"name": "careless"}),
    "ask for its role": ("Auth.RoleGet", lambda p, n: {"role": "careless"}),
    "ask for the status": ("Maintenance.Status", lambda p, n: {}),
    "ask for alarms": ("Maintenance.Alarm", lambda p, n: {}),
    "list problems": ("Serving.Problems", lambda p, n: {}),
    "list members": ("Cluster.MemberList", lambda p, n: {"linearizable": True}),
    "ask for times": ("History.Stamps", lambda p, n: {}),
    "ask for usage": ("Quotas.Usage", lambda p, n: {}),
    "ask for the load": ("Load.Top", lambda p, n: {}),
}

#: The user gives these up after a second.
WAITING = ("wait for a lock", "observe")

#: Mistakes that have caused outages, other heavy loads, and one pattern with all calls that never wait.
KNOWN = {
    "large-lease": Pattern(("add keys to a lease",)),
    "small-keys": Pattern(("add keys",), key_bytes=400),
    "long-keys": Pattern(("add a key",), key_bytes=3000, old_keys=5000),
    "lease-leak": Pattern(("grant a lease",), workers=300),
    "job-queue": Pattern(("add keys", "delete keys"), quota="bytes"),
    "hot-key": Pattern(("rewrite a key",), value_bytes=100_000, quota="bytes"),
    "mutex": Pattern(("take Go's mutex",), workers=300, old_keys=5000, members=1),
    "many-sorts": Pattern(("write and sort often",), old_keys=20_000),
    "queued-sorts": Pattern(("write and sort often",), workers=1000, old_keys=20_000, members=1),
    "rate": Pattern(("rewrite a key",), value_bytes=100_000, quota="rate"),
    "replays": Pattern(("watch the past", "rewrite a key"), workers=300, old_keys=20_000),
    "lease-keys": Pattern(("list a lease's keys", "renew a lease"), workers=1000, old_keys=20_000),
    "large-answers": Pattern(
        ("write and get", "write and list"), workers=300, value_bytes=100_000, old_keys=80
    ),
    "elections": Pattern(("ask who leads", "observe", "wait for a lock"), workers=1000, old_keys=5000),
    "observers": Pattern(("observe",), workers=1000, value_bytes=100_000, old_keys=80, members=1),
    "full-answers": Pattern(
        ("write and get", "list", "get"), workers=300, value_bytes=100_000, old_keys=80, is_full=True
    ),
    "full-writes": Pattern(("swap a key", "watch"), workers=300, value_bytes=500_000, is_full=True),
    "everything": Pattern(
        tuple(name for name in CALLS if name not in WAITING), value_bytes=1000, old_keys=500, quota="bytes"
    ),
}


def draw(seed: int) -> Pattern:
    rng = random.Random(seed)
    return Pattern(
        tuple(rng.sample(sorted(CALLS), rng.randint(1, 4))),
        workers=rng.choice((8, 64, 300, 1000)),
        key_bytes=rng.choice((40, 40, 400, 3000)),
        value_bytes=rng.choice((2, 2, 1000, 100_000)),
        old_keys=rng.choice((0, 5000, 20_000)),
        quota=rng.choice(("", "", "bytes", "bytes", "rate")),
        members=rng.choice((1, 3)),
        is_full=rng.random() < 0.25,
    )
