"""Quotas for prefixes in one state machine."""

import random

import pytest
from kvnode.apply.backup_view import BackupView
from kvnode.apply.changes import Change, Kind, encode_records
from kvnode.apply.commands import CommandKind
from kvnode.apply.errors import InvalidQuotaError, MalformedCommandError, QuotaExceededError
from kvnode.apply.following import FollowingError
from kvnode.apply.footprint import ACCOUNT_BYTES, footprint_of
from kvnode.apply.levels import HISTORY_LEVEL, LevelTooLowError, encode_level
from kvnode.apply.quotas.commands import FIRST_KEYS
from kvnode.apply.quotas.kubernetes import is_being_deleted
from kvnode.apply.quotas.ledger import RULES_KEY
from kvnode.apply.quotas.overdrafts import MAX_OVERDRAFT_BYTES
from kvnode.apply.quotas.sizes import RecentSizes
from kvnode.mvcc.records import encode_record, length_prefixed, parse_record, value_size
from kvnode.mvcc.revision import pack
from kvnode.pb import rpc_pb2 as rpc
from kvnode.pb.follow_pb2 import FollowRequest, FollowState
from kvnode.pb.quota_pb2 import QuotaDeleteRequest, QuotaRule, QuotaRules, QuotaSetRequest
from kvnode.storage.keyspace import REVISION_PREFIX, revision_key
from kvtest.members.memory_engine import MemoryEngine
from kvtest.members.state_machine import StateMachine
from kvtest.sim.recount import recount, usage_of

ENCRYPTED = b"k8s:enc:aesgcm:v1:key:"
DELETED_JSON = b'{"metadata":{"deletionTimestamp":"2026-01-01T00:00:00Z"}}'


class Machine(StateMachine):
    def __init__(self, level: int = HISTORY_LEVEL) -> None:
        super().__init__()
        self.raise_level(level)

    def raise_level(self, level: int = HISTORY_LEVEL) -> None:
        self.raw(CommandKind.FEATURE_LEVEL, encode_level(level, [self.member_id]))

    def limit(self, prefix: bytes, **limits: int) -> None:
        request = QuotaSetRequest(rule=QuotaRule(prefix=prefix, **limits))
        self.raw(CommandKind.QUOTA_SET, request.SerializeToString())

    def unlimit(self, prefix: bytes) -> None:
        request = QuotaDeleteRequest(prefix=prefix)
        assert self.raw(CommandKind.QUOTA_DELETE, request.SerializeToString()).deleted

    def quota_records(self) -> list[bytes]:
        return [key for key in self.dump() if b"quota" in key]

    def grow(self, key: bytes, step_bytes: int) -> int:
        """Update an encrypted object until that is refused.  Return by how much it has grown."""
        size = len(self.values()[key])
        for steps in range(100):
            request = rpc.PutRequest(key=key, value=ENCRYPTED.ljust(size + (steps + 1) * step_bytes))
            if isinstance(self.batch(request)[0], QuotaExceededError):
                return steps * step_bytes
            self.reopen()
        pytest.fail("the object grows without bound")

    def follow(self, step: int, attempt: int = 1, **fields: object) -> None:
        self.raw(CommandKind.FOLLOW, FollowRequest(step=step, attempt=attempt, **fields).SerializeToString())

    def usage(self, pattern: bytes) -> dict[bytes, tuple[int, int]]:
        return usage_of(self.applier.quotas.table.by_pattern[pattern])

    def values(self) -> dict[bytes, bytes]:
        store = self.applier.store
        versions = store.index.versions_at(b"", None, self.revision)
        return {key: parse_record(store.scanned_record(packed)).value for key, packed in versions}


def txn(*requests: object) -> rpc.TxnRequest:
    names = {rpc.PutRequest: "put", rpc.DeleteRangeRequest: "delete_range", rpc.TxnRequest: "txn"}
    return rpc.TxnRequest(success=[{f"request_{names[type(each)]}": each} for each in requests])


def put(key: bytes, size: int = 1, **fields: object) -> rpc.PutRequest:
    return rpc.PutRequest(key=key, value=b"x" * size, **fields)


def kubernetes_object(metadata: bytes, rest: bytes = b"") -> bytes:
    return b"k8s\0\x0a\x02v1\x12" + length_prefixed(b"\x0a" + length_prefixed(metadata) + rest)


def any_write(rng: random.Random, depth: int = 0) -> object:
    key, other = (bytes(rng.choices(b"ab//\xff", k=rng.randint(1, 3))) for _ in range(2))
    choice = rng.random()
    if choice < 0.4 - 0.15 * depth:
        return txn(*(any_write(rng, depth + 1) for _ in range(rng.randint(1, 4))))
    if choice > 0.85:
        return rpc.DeleteRangeRequest(key=key, range_end=rng.choice([b"", b"", b"\0", other]))
    return put(key, 0, ignore_value=True) if choice > 0.8 else put(key, rng.choice([0, 1, 20, 60, 130]))


def test_the_footprint_counts_each_childs_own_prefix() -> None:
    machine, children = Machine(), [b"x" * 400 + b"/", b"y/"]
    machine.limit(b"*/", max_keys=5)
    machine.batch(*[put(child + b"1") for child in children])
    assert footprint_of(machine.applier).quota_counters == 2 * ACCOUNT_BYTES + 403
    machine.reopen()
    assert footprint_of(machine.applier).quota_counters == 2 * ACCOUNT_BYTES + 403
    machine.unlimit(b"*/")
    assert footprint_of(machine.applier).quota_counters == 0


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.costly
def test_exactly_those_writes_are_refused_whose_result_would_exceed_a_limit(seed: int) -> None:
    rng, machine = random.Random(seed), Machine()
    patterns = rng.sample([b"", b"a", b"a/", b"*/", b"*/*/", b"/*/", b"a*/", b"\xff"], 4)
    limits = {pattern: (rng.randint(2, 6), rng.randint(100, 300)) for pattern in patterns}
    for pattern, (max_keys, max_bytes) in limits.items():
        machine.limit(pattern, max_keys=max_keys, max_bytes=max_bytes)
    for _ in range(200):
        request, before, unlimited = any_write(rng), machine.values(), StateMachine()
        unlimited.batch(*(rpc.PutRequest(key=key, value=value) for key, value in before.items()), request)
        after, exceeds = Machine.values(unlimited), False
        for pattern, (max_keys, max_bytes) in limits.items():
            old = recount(pattern, before)
            assert machine.usage(pattern) == old
            for prefix, (keys, size) in recount(pattern, after).items():
                old_keys, old_size = old.get(prefix, (0, 0))
                allowed = max_bytes if keys > old_keys else max_bytes * 11 // 10
                if prefix == pattern or prefix not in limits:
                    exceeds |= keys > max(old_keys, max_keys) or size > max(old_size, allowed)
        assert isinstance(machine.batch(request)[0], QuotaExceededError) == exceeds, request
        assert machine.values() == (before if exceeds else after)
        if rng.random() < 0.05 and machine.revision > machine.applier.store.compact_revision:
            machine.compact(machine.revision)
        if rng.random() < 0.1:
            machine.reopen()


def test_the_error_names_prefix_usage_and_limit_and_other_prefixes_go_on() -> None:
    machine = Machine()
    machine.limit(b"/r/*/", max_keys=1)
    machine.put(b"/r/*/1")  # a child with this name doesn't escape the rule
    with pytest.raises(
        QuotaExceededError, match=r'"/r/\*/" has 1 keys, its limit is 1, and the request adds 1'
    ):
        machine.do(txn(put(b"/r/b/1"), put(b"/r/*/2")))
    machine.put(b"/r/b/2")
    assert list(machine.values()) == [b"/r/*/1", b"/r/b/2"]
    assert not machine.applier.alarms


def test_a_rule_that_only_reports_refuses_nothing() -> None:
    machine = Machine()
    machine.limit(b"a", max_keys=1, report_only=True)
    machine.batch(put(b"a1"), put(b"a2"), txn(put(b"a3")))
    assert machine.usage(b"a") == {b"a": (3, 9)}
    assert machine.applier.store.operations.over_quota["reported"] == 2


@pytest.mark.parametrize(
    "marked",
    [
        DELETED_JSON,
        b"\xd9\xd9\xf7\xa1\x51deletionTimestamp",
        ENCRYPTED,
        kubernetes_object(b"\x0a\x01n\x38\x81\x01\x4a\x02\x08\x01"),
        kubernetes_object(b"\x0a\x01n", b"\x0a\x10DisruptionTarget"),
    ],
)
def test_far_over_the_limit_only_an_object_that_is_being_deleted_may_grow(marked: bytes) -> None:
    machine = Machine()
    machine.put(b"a", b"value")
    machine.limit(b"", max_bytes=1)
    too_large = marked + bytes(MAX_OVERDRAFT_BYTES)
    for key, value in ((b"a", kubernetes_object(b"\x0a\x02\x4a\x01")), (b"new", marked), (b"a", too_large)):
        with pytest.raises(QuotaExceededError):
            machine.put(key, value)
    machine.put(b"a", marked)
    machine.put(b"a", b"smaller")
    machine.delete(b"a")
    assert machine.usage(b"") == {}


@pytest.mark.parametrize(("size", "allowed"), [(512, 8192), (50_000, MAX_OVERDRAFT_BYTES)])
@pytest.mark.costly
def test_each_object_has_a_bounded_overdraft_with_a_reserve_for_its_deletion(size: int, allowed: int) -> None:
    machine = Machine()
    machine.batch(put(b"a", size - 1), put(b"b", size - 1))
    machine.limit(b"", max_bytes=1)
    for key in (b"a", b"b", b"b"):
        machine.do(put(key, size - 1))  # shrinking pays the overdraft back
        assert (machine.grow(key, 1024), machine.grow(key, 128)) == (allowed * 7 // 8, allowed // 8)
    machine.delete(b"a")
    machine.reopen()
    assert machine.applier.quotas.overdrafts.bytes_by_key == {b"b": allowed}
    machine.unlimit(b"")
    assert machine.quota_records() == [RULES_KEY]


def test_growth_within_the_limit_is_no_overdraft() -> None:
    machine = Machine()
    machine.limit(b"", max_bytes=10_000)
    machine.do(put(b"a", 999))
    assert machine.grow(b"a", 1000) == 10_000 + 28_000


@pytest.mark.parametrize("freeing", [put(b"a", 99), rpc.DeleteRangeRequest(key=b"a")])
def test_an_overdraft_can_not_be_moved_to_another_key(freeing: object) -> None:
    machine = Machine()
    machine.batch(put(b"a", 99), put(b"b"))
    machine.limit(b"", max_bytes=1)
    assert machine.grow(b"a", 1000) == 1000
    with pytest.raises(QuotaExceededError):
        machine.do(txn(freeing, put(b"b", 500)))
    machine.do(txn(freeing))


@pytest.mark.parametrize("is_set_again", [False, True])
def test_the_children_of_a_deleted_rule_are_dropped_in_slices(is_set_again: bool) -> None:
    machine = Machine()
    machine.limit(b"*/")
    machine.do(txn(*(put(b"%04d/" % number) for number in range(2 * FIRST_KEYS + 500))))
    machine.unlimit(b"*/")
    assert len(machine.quota_records()) == 1 + FIRST_KEYS + 500
    machine.delete(b"0010", b"2490")
    if is_set_again:
        machine.limit(b"*/")
    while machine.applier.quotas.obsolete or machine.applier.quotas.uncounted:
        machine.raw(CommandKind.QUOTA_COUNT, b"400")
        machine.put(b"0000/%d" % machine.revision)
        machine.reopen()
    if is_set_again:
        assert machine.usage(b"*/") == recount(b"*/", machine.values())
        machine.unlimit(b"*/")
    assert machine.quota_records() == [RULES_KEY]


def test_a_truncated_object_is_not_being_deleted() -> None:
    whole = kubernetes_object(b"\x0a\x80\x01" + bytes(128) + b"\x4a\x02\x08\x01")
    assert [size for size in range(len(whole) + 1) if is_being_deleted(whole[:size])] == [len(whole)]


@pytest.mark.parametrize("size", [0, 1, 127, 128, 16383, 16384, 16385, 2**21 - 1, 2**21])
def test_the_size_of_a_value_is_known_with_and_without_it(size: int) -> None:
    whole, stub = (encode_record(b"k" * 200, 2, 2**40, 3, value, -7) for value in (bytes(size), b""))
    assert value_size(whole, len(whole)) == value_size(stub, len(whole)) == size


def test_the_sizes_of_new_versions_are_remembered() -> None:
    machine = Machine()
    machine.limit(b"a")
    machine.batch(put(b"a1", 10), txn(put(b"other"), put(b"a2", 20), put(b"a3", 30)))
    versions = map(machine.applier.store.index.latest, (b"a1", b"a2", b"a3"))
    assert list(map(machine.applier.quotas._sizes.get, versions)) == [12, 22, 32]


def test_versions_that_share_a_slot_are_not_confused() -> None:
    sizes, versions = RecentSizes(), [pack(main, 0, False) for main in (2, 2 + 2**30, 2 + 2**60)]
    for size, packed in enumerate(versions, 1):
        sizes.add(packed, size)
    assert list(map(sizes.get, versions)) == [0, 2, 0]


def test_a_large_prefix_is_counted_in_slices_between_other_writes() -> None:
    machine = Machine()
    machine.do(txn(*(put(b"a/%04d" % number) for number in range(FIRST_KEYS + 500))))
    machine.limit(b"a/", max_keys=10)
    assert machine.usage(b"a/")[b"a/"][0] == FIRST_KEYS
    with pytest.raises(QuotaExceededError):
        machine.put(b"a/z")
    machine.delete(b"a/0900", b"a/1100")
    while machine.applier.quotas.uncounted:
        machine.reopen()
        machine.raw(CommandKind.QUOTA_COUNT, b"150")
    assert machine.usage(b"a/") == recount(b"a/", machine.values())


def test_puts_write_no_meta_records_and_a_deleted_rule_leaves_no_usage() -> None:
    machine = Machine()
    machine.put(b"a/1")
    machine.limit(b"*/")
    before = dict(machine.engine.iterate(None, REVISION_PREFIX))
    machine.put(b"b/1")
    assert dict(machine.engine.iterate(None, REVISION_PREFIX)) == before
    machine.unlimit(b"*/")
    assert machine.quota_records() == [RULES_KEY]


def test_the_rules_of_a_backup_change_nothing_below_their_feature_level() -> None:
    machine = Machine()
    machine.limit(b"a", max_keys=1)
    machine.put(b"a1")
    records, machine.engine = list(BackupView(machine.engine)), MemoryEngine()
    machine.engine.load(records)
    machine.reopen()
    machine.put(b"a2")
    machine.compact(machine.revision)
    with pytest.raises(LevelTooLowError):
        machine.raw(CommandKind.QUOTA_COUNT, b"9")
    assert machine.quota_records() == [RULES_KEY]
    machine.raise_level()
    machine.raw(CommandKind.QUOTA_COUNT, b"9")
    assert machine.usage(b"a") == {b"a": (2, 6)}


def test_a_standby_takes_the_rules_of_its_source_and_counts_again_after_a_fill() -> None:
    machine, rules = Machine(1), QuotaRules(rules=[QuotaRule(prefix=b"a", max_keys=1)], version=1)
    change = Change(Kind.QUOTAS, 1, 0, rules.SerializeToString()).encode()
    machine.follow(FollowRequest.ATTACH, 0, attach=FollowState(attempt=1, follower=1, source_id=1))
    machine.follow(FollowRequest.END_FILL, revision=1)
    with pytest.raises(MalformedCommandError):
        machine.follow(FollowRequest.CHANGES, data=change)
    machine.raise_level()
    machine.follow(FollowRequest.CHANGES, data=change)
    with pytest.raises(FollowingError):
        machine.limit(b"b")
    for main in (2, 3):
        record = encode_record(b"a%d" % main, main, main, 1, b"v", 0)
        machine.follow(FollowRequest.FILL, data=encode_records({revision_key(main, 0): record}))
        machine.follow(FollowRequest.END_FILL, revision=main)
        machine.raw(CommandKind.QUOTA_COUNT, b"9")
    assert machine.usage(b"a") == {b"a": (2, 6)}


@pytest.mark.parametrize(("prefix", "max_keys"), [(b"/a/*", 1), (b"/*/b/", 1), (b"a" * 257, 1), (b"a", -1)])
def test_a_bad_rule_is_refused(prefix: bytes, max_keys: int) -> None:
    with pytest.raises(InvalidQuotaError):
        Machine().limit(prefix, max_keys=max_keys)
