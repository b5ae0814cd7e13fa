"""A tenant stays below twice its quota, whatever the order of its writes and however late the members are."""

import asyncio
import random
from collections import deque
from types import SimpleNamespace

import pytest
from kvnode.api.quotas import overdrafts
from kvnode.api.server import Services
from kvnode.apply.commands import CommandKind
from kvnode.apply.levels import HISTORY_LEVEL, encode_level
from kvnode.apply.quotas.overdrafts import MAX_OVERDRAFT_BYTES
from kvnode.mvcc.revision import MAIN_SHIFT
from kvnode.pb import rpc_pb2 as pb
from kvnode.pb.quota_pb2 import QuotaRule, QuotaSetRequest
from kvnode.server.errors import RequestTimeoutError
from kvnode.status import StatusCode
from kvtest.effort import effort
from kvtest.members.called_services import Call
from kvtest.members.local_member import MEMBER_ID, LocalMember, local_config
from kvtest.waiting import DEADLINE_S

PREFIX, KEYS, SMALL, LARGE = b"shop/", 120, 2000, 28_000
#: The least with which the bound holds for any single put through three members.
QUOTA = 4 * 3 * MAX_OVERDRAFT_BYTES
MARKED, ENCRYPTED = b'{"deletionTimestamp":"', b"k8s:enc:"


def key(number):
    return PREFIX + b"%03d" % (number % KEYS)


def put(number, size_bytes, text=b""):
    return {"request_put": {"key": key(number), "value": text.ljust(size_bytes)}}


class Member:
    """Has the real services and state. The test decides when its proposals are logged and applied."""

    def __init__(self, log):
        self.local = LocalMember(local_config(election_timeout_ms=50_000))
        self.services = Services(self.local)
        self.log, self.applied, self.sent, self.waiting = log, 0, deque(), {}
        self.local.consensus.divert = self.propose

    def propose(self, kind, payload, done, *_):
        name = object()
        self.sent.append((name, kind, payload))
        self.waiting[name] = done
        return True

    def write(self, *ops, **fields):
        call = Call(SimpleNamespace(payloads=()), {})
        method = next(method for method in self.services.methods if method.path.endswith("/Txn"))
        method.handler(pb.TxnRequest(success=ops, **fields).SerializeToString(), call)
        return call

    def unchanged(self, number, **fields):
        revision = self.local.applier.store.index.latest(key(number)) >> MAIN_SHIFT
        return [{"key": key(number), "target": "MOD", "mod_revision": revision, **fields}]

    def commit(self, count):
        self.log += [self.sent.popleft() for _ in range(min(count, len(self.sent)))]

    def apply(self, count):
        for name, kind, payload in self.log[self.applied :][:count]:
            self.applied += 1
            self.local.propose(kind, payload, self.waiting.pop(name, lambda _: None))
            assert self.used_bytes < 2 * QUOTA

    def time_out(self):
        for name in list(self.waiting):
            self.waiting.pop(name)(RequestTimeoutError())

    @property
    def used_bytes(self):
        rules = self.local.applier.quotas.table.by_pattern.values()
        return sum(account.size_bytes for rule in rules for account in rule.accounts.values())


async def settle(members):
    """Log and apply everything, until these members propose no more."""
    quiet_turns = 0
    while quiet_turns < 5:
        quiet_turns = 0 if any(member.sent for member in members) else quiet_turns + 1
        for member in members:
            member.commit(len(member.sent))
            member.apply(len(member.log))
        await asyncio.sleep(0)


async def is_written(members, call):
    async with asyncio.timeout(DEADLINE_S):
        while call.status is None:
            await settle(members)
    assert call.status[0] in (StatusCode.OK, StatusCode.RESOURCE_EXHAUSTED)
    return bool(call.answers) and pb.TxnResponse.FromString(call.answers[0]).succeeded


async def limit(members, max_bytes):
    request = QuotaSetRequest(rule=QuotaRule(prefix=PREFIX, max_bytes=max_bytes, owner="grant for shop"))
    members[0].log.append((None, CommandKind.QUOTA_SET, request.SerializeToString()))
    await settle(members)


@pytest.fixture
async def members(transport, monkeypatch):
    """Three members, whose tenant has nearly filled its quota."""
    monkeypatch.setattr(overdrafts, "RETRY_S", 0)
    log = [(None, CommandKind.FEATURE_LEVEL, encode_level(HISTORY_LEVEL, range(MEMBER_ID, MEMBER_ID + 3)))]
    made = [Member(log) for _ in range(3)]
    for member in made:
        for port in (1, 2):
            await member.local.reconfiguration.add([f"http://127.0.0.1:{port}"], False)
    await limit(made, QUOTA)
    sizes = [LARGE] * 5 + [SMALL] * (KEYS - 5)
    assert await is_written(made, made[0].write(*(put(*each) for each in enumerate(sizes))))
    yield made
    for member in made:
        member.services.close()


def enlarge(member, number, chance):
    """Ask for an overdraft, under a comparison that may or may not prove the key's size."""
    op = put(number, chance.choice([LARGE] * 5 + [SMALL + 100]), chance.choice([MARKED, ENCRYPTED]))
    forms = [
        lambda: member.write(op),
        lambda: member.write(op, put(number + 50, 2 * SMALL, MARKED)),
        lambda: member.write(op, compare=member.unchanged(number)),
        lambda: member.write(op, compare=member.unchanged(number + 50)),
        lambda: member.write(op, compare=member.unchanged(number, result="GREATER")),
        lambda: member.write(failure=[op], compare=member.unchanged(number)),
        lambda: member.write({"request_txn": {"failure": [op], "compare": member.unchanged(number)}}),
    ]
    chance.choice(forms)()


@pytest.mark.parametrize("seed", range(effort(30)))
async def test_no_order_of_writes_doubles_the_quota(members, seed):
    chance = random.Random(seed)
    # How likely each member is to apply entries in a step. At 0, it learns nothing until the end.
    paces = [(1, 1, 1), (1, 1, 0), (1, 0.5, 0.1)][seed % 3]
    for number in range(4, KEYS):
        chance.choice(members).write(put(number, SMALL), put(number + 1, LARGE))
        enlarge(chance.choice(members), number, chance)
        if chance.random() < 0.1:
            other = chance.randrange(KEYS)
            chance.choice(members).write({"request_delete_range": {"key": key(other)}})
            chance.choice(members).write(put(other, SMALL, ENCRYPTED))
        await asyncio.sleep(0)
        for member in chance.sample(members * 2, 6):
            member.commit(chance.randrange(4))
        for member, pace in zip(members, paces, strict=True):
            if chance.random() < pace:
                member.apply(chance.randrange(30))
            elif chance.random() < 0.5:
                member.time_out()
    await settle(members)
    for member in members:
        assert QUOTA < member.used_bytes < 2 * QUOTA
        ledger = member.local.applier.quotas.overdrafts
        assert ledger.under(PREFIX) == sum(ledger.bytes_by_key.values()) > 0


async def test_a_write_in_flight_hides_no_growth(members):
    for number in range(4, 40):
        members[0].write(put(number, SMALL), put(number + 1, LARGE))
        await is_written(members, members[0].write(put(number, LARGE, MARKED)))
    assert 1.5 * QUOTA < members[0].used_bytes < 2 * QUOTA
    # Kubernetes compares the revision, so it can still remove a finalizer.
    call = members[1].write(put(0, LARGE - 20, MARKED), compare=members[1].unchanged(0))
    assert await is_written(members, call)


async def test_a_write_that_times_out_keeps_its_claim_until_its_fate_is_known(members):
    late, calls = members[0], []
    for number in range(5, 40):
        calls.append(late.write(put(number, LARGE, MARKED)))
        await asyncio.sleep(0)
        late.time_out()
    assert not await is_written(members, calls[-1])
    assert await is_written(members, late.write(put(50, SMALL + 100, MARKED)))


@pytest.mark.parametrize("text", [MARKED, ENCRYPTED])
@pytest.mark.parametrize("later_quota", [QUOTA, 1])
async def test_objects_can_be_marked_after_others_have_used_up_the_overdrafts(members, text, later_quota):
    await limit(members, later_quota)
    calls = [members[number % 3].write(put(number, LARGE, text)) for number in range(5, 35)]
    assert {await is_written(members, call) for call in calls} == {True, False}
    for number in range(35, KEYS):
        member = members[number % 3]
        call = member.write(put(number, SMALL + 100, text), compare=member.unchanged(number))
        assert await is_written(members, call)


async def test_the_ceiling_of_a_lowered_quota_follows_the_usage_at_once(members):
    member = members[0]
    await limit(members, 1)
    assert await is_written(members, member.write(put(5, SMALL + 100, MARKED)))
    assert await is_written(
        members, member.write({"request_delete_range": {"key": key(0), "range_end": key(110)}})
    )
    assert not await is_written(members, member.write(put(110, LARGE, MARKED)))
