"""How clients and members share the rate of a prefix."""

import asyncio
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import pytest
from kvnode.api.load.flow import Flow
from kvnode.api.load.window import Slot
from kvnode.api.quotas.guard import BUCKET_BYTES
from kvnode.api.quotas.rates import MAX_DEBT_S, MAX_DELAY_S, Bucket
from kvnode.api.server import Services
from kvnode.apply.commands import CommandKind, encode_command
from kvnode.apply.errors import QuotaExceededError
from kvnode.apply.intent import intent_of
from kvnode.apply.levels import HISTORY_LEVEL, encode_level
from kvnode.auth.caller import MEMBER, Caller
from kvnode.pb import rpc_pb2 as pb
from kvnode.pb.history_records_pb2 import LeaderStamp
from kvnode.pb.quota_pb2 import QuotaRule, QuotaSetRequest
from kvnode.raft.types import Entry, EntryKind
from kvnode.server.errors import RequestTimeoutError
from kvtest.members.local_member import MEMBER_ID, LocalMember
from kvtest.members.secured_member import secured
from kvtest.members.state_machine import command
from kvtest.waiting import until

ENCRYPTED = b"k8s:enc:aesgcm:v1:key:"
DELETED_JSON = b'{"metadata":{"deletionTimestamp":"2026-01-01T00:00:00Z"}}'


def put(key: bytes, size_bytes: int = 100) -> pb.PutRequest:
    return pb.PutRequest(key=key, value=bytes(size_bytes - len(key)))


def txn(*puts: pb.PutRequest) -> pb.TxnRequest:
    return pb.TxnRequest(success=[{"request_put": request} for request in puts])


class Paced:
    """Each child may write 100 bytes a second, by a clock that the test moves."""

    def __init__(self, member: LocalMember, services: Services) -> None:
        self.member, self.guard, self.now_s = member, services.gate.admission.quotas, 100.0
        self.guard.now_s = lambda: self.now_s

    async def limit(self, **more: Any) -> None:
        propose = self.member.propose_and_wait
        await propose(CommandKind.FEATURE_LEVEL, encode_level(HISTORY_LEVEL, [MEMBER_ID]))
        request = QuotaSetRequest(rule=QuotaRule(prefix=b"*/", max_bytes_per_second=100, **more))
        await propose(CommandKind.QUOTA_SET, request.SerializeToString(), MEMBER)

    def send(self, request: Any, client: bytes = b"a", caller: Caller | None = None) -> list[Any]:
        """Return a list that gets the write's delay, or the text of its error."""
        outcome, begun_s = [], self.now_s
        write = Slot(Flow(client, ""), print)
        self.permit = self.guard.permit(write, intent_of(*command(request), request), caller)
        if self.permit is None:
            return [0]
        self.permit.begin(lambda error: outcome.append(error.message if error else self.now_s - begun_s))
        return outcome

    def run(self, seconds: float) -> None:
        for _ in range(int(4 * seconds)):
            self.now_s += 0.25
            self.guard.release()

    def delay(self, request: Any, **more: Any) -> Any:
        outcome = self.send(request, **more)
        while not outcome:
            self.run(0.25)
        return outcome[0]


@pytest.fixture
async def paced() -> AsyncIterator[Paced]:
    member = LocalMember()
    services = Services(member)
    made = Paced(member, services)
    await made.limit()
    yield made
    made.run(MAX_DELAY_S)
    assert member.memory.requests.held_bytes == 0
    services.close()


async def test_ever_new_children_take_bounded_memory_and_the_heaviest_keeps_its_debt(paced: Paced) -> None:
    paced.member.memory.ceilings = paced.member.memory.ceilings._replace(table=20 * BUCKET_BYTES)
    assert paced.delay(put(b"a/1", 3000)) == 0
    for number in range(100):
        assert paced.delay(put(b"%d/1" % number)) == 0
        assert len(paced.guard._buckets) <= 20
    assert "ahead of its limit" in paced.delay(put(b"a/1", 3000))


async def test_writes_under_way_take_the_room_only_from_a_prefix_with_much_history(
    paced: Paced, monkeypatch: pytest.MonkeyPatch
) -> None:
    await paced.limit(max_bytes=10**6)
    monkeypatch.setattr(type(paced.member.applier.engine), "approximate_size_bytes", lambda _: 95_000)
    paced.member.state.forget_size()
    paced.member.stats.file_quota_bytes = 100_000
    small, large = put(b"a/1", 100), put(b"b/1", 3000)

    def check(request: pb.PutRequest) -> None:
        paced.guard.check_history(intent_of(*command(request), request), None, 10_000)

    check(small)  # it begins to count
    for request in (small, small, large, large):
        await paced.member.propose_and_wait(*command(request))
    check(small)
    with pytest.raises(QuotaExceededError, match="bytes of history"):
        check(large)

    deleted = pb.PutRequest(key=b"b/1", value=DELETED_JSON.ljust(3000))
    check(deleted)
    with monkeypatch.context() as patch:
        patch.setattr(paced.guard, "_is_tenant", lambda *_: True)
        check(pb.PutRequest(key=b"b/1", value=DELETED_JSON))
        with pytest.raises(QuotaExceededError, match="bytes of history"):
            check(deleted)

    # Without the garbage collector, which runs rarely, a refusal must not keep its request.
    kind, payload = command(large)
    references = sys.getrefcount(payload)
    with suppress(QuotaExceededError):
        paced.guard.check_history(intent_of(kind, payload, large), None, 10_000)
    assert sys.getrefcount(payload) == references


async def test_writes_over_a_rate_wait_and_are_then_refused_but_deletions_are_not(paced: Paced) -> None:
    outcomes = [paced.send(put(b"a/1")) for _ in range(6)]
    assert paced.send(put(b"b/1")) == paced.send(pb.DeleteRangeRequest(key=b"a/1")) == [0]
    assert paced.delay(pb.PutRequest(key=b"a/1", value=DELETED_JSON)) == MAX_DELAY_S
    assert outcomes[:5] == [[0], [0], [1], [2], [3]]
    assert "100 bytes per second; try again in 1 s" in outcomes[5][0]


async def test_a_tenant_cant_escape_its_rate_by_imitating_deletions(paced: Paced) -> None:
    await paced.limit(owner="grant for a")
    outcomes = [paced.send(pb.PutRequest(key=b"a/1", value=DELETED_JSON.ljust(997))) for _ in range(50)]
    paced.run(MAX_DELAY_S)
    assert sum(not isinstance(outcome, str) for (outcome,) in outcomes) == 4


async def test_a_write_that_one_prefix_refuses_costs_the_other_nothing(paced: Paced) -> None:
    paced.send(put(b"a/1", 900))
    request = pb.TxnRequest(success=[{"request_txn": txn(put(b"a/1"))}, {"request_put": put(b"b/1", 900)}])
    assert "try again in 8 s" in paced.delay(request)
    paced.permit.close(None)
    assert paced.delay(put(b"b/1")) == 0


async def test_other_clients_overtake_the_one_that_exceeds_the_rate(paced: Paced) -> None:
    for _ in range(20):
        paced.send(put(b"a/1"))
    assert paced.delay(put(b"a/2", 10), client=b"tiny") == 0
    assert paced.delay(put(b"a/2", 60), client=b"larger") == 1.25


async def test_one_large_put_does_not_close_a_prefix(paced: Paced) -> None:
    assert paced.delay(put(b"a/1", 100_000)) == 0
    assert "try again in 60 s" in paced.delay(put(b"a/1", 10))
    for _ in range(70):
        assert paced.delay(put(b"a/2", 10), client=b"other") == 0
        paced.run(1)
    assert paced.delay(put(b"a/1")) == 0
    assert "try again in 930 s" in paced.delay(put(b"a/1", 100_000))


@pytest.mark.parametrize("size_bytes", [10, 100])
def test_members_share_one_rate_however_many_clients_they_have(size_bytes: int) -> None:
    buckets, written, now_s = [Bucket(b"a/", 100) for _ in range(3)], Counter(), 0.0

    def wrote(bucket: Bucket, error: object = None) -> None:
        if error is None:
            written[bucket] += size_bytes
            for other in buckets:
                if other is not bucket:
                    other.charge(None, size_bytes, now_s)

    for tick in range(2000):
        now_s = tick / 10
        for bucket in buckets:
            slot = Slot(
                Flow(b"%d" % tick, ""), lambda error, at=bucket: wrote(at, error), 1, size_bytes, now_s
            )
            if bucket.enter(slot, now_s):
                wrote(bucket)
            bucket.release(now_s)
    assert written.total() == pytest.approx(20_000, rel=0.05)
    assert min(written[bucket] for bucket in buckets) > 3000


async def test_a_rate_refuses_new_encrypted_objects_but_only_delays_their_updates(paced: Paced) -> None:
    request = txn(pb.PutRequest(key=b"a/1", value=ENCRYPTED))
    paced.send(put(b"a/1", 900))
    compare = request.compare.add(key=b"a/1", target=pb.Compare.MOD, mod_revision=0)
    assert "quota exceeded" in paced.delay(request)
    compare.mod_revision = 2
    outcomes = [paced.send(request) for _ in range(500)]
    paced.run(MAX_DELAY_S + MAX_DEBT_S)
    assert outcomes == [[MAX_DELAY_S]] * 500
    assert paced.delay(put(b"a/2")) == 0


@pytest.mark.parametrize(
    ("result", "delay_s"),
    [
        (pb.TxnResponse(succeeded=True), 2),
        (pb.TxnResponse(succeeded=False), 1),
        (RequestTimeoutError(), 2),
        (QuotaExceededError("full"), 0),
        (None, 0),
    ],
)
async def test_a_write_pays_only_for_what_it_may_have_stored(paced: Paced, result: Any, delay_s: int) -> None:
    request = txn(put(b"a/1", 300))
    request.failure.add(request_put=put(b"a/1", 200))
    paced.send(request)
    paced.permit.close(result)
    paced.permit.close(None)
    assert paced.delay(put(b"a/1")) == delay_s


async def test_a_rate_that_only_reports_delays_nothing(paced: Paced) -> None:
    await paced.limit(report_only=True)
    assert [paced.delay(put(b"a/1", 9000)) for _ in range(3)] == [0, 0, 0]
    assert paced.member.applier.store.operations.over_quota["reported"] == 2


@pytest.mark.parametrize(("recent_ms", "is_own", "delay_s"), [(1, False, 2), (9, False, 0), (1, True, 0)])
async def test_recent_writes_of_other_members_count(
    paced: Paced, recent_ms: int, is_own: bool, delay_s: int
) -> None:
    applier = paced.member.applier
    applier.quotas.recent_ms, applier.is_local = recent_ms, lambda _: is_own
    stamp = CommandKind.STAMP, LeaderStamp(time_ms=5, term_id=1, history_id=1).SerializeToString()
    data = b"".join(encode_command(kind, 1, payload) for kind, payload in (stamp, command(put(b"a/1", 300))))
    applier.apply([Entry(term=2, index=applier.applied_index + 1, kind=EntryKind.NORMAL, data=data)])
    assert paced.delay(put(b"a/1")) == delay_s


async def test_a_user_without_permission_uses_up_no_rate() -> None:
    async with secured() as member:
        paced = Paced(member.member, member.served.services)
        await paced.limit()
        callers = [
            Caller(name, member.member.applier.auth.revision) for name in ("both", "both", "root", "root")
        ]
        assert [paced.delay(put(b"a/1", 300), caller=caller) for caller in callers] == [0, 0, 0, 2]


@pytest.mark.parametrize("keeps_role", [True, False])
async def test_a_write_that_waits_is_judged_by_the_roles_at_its_start(keeps_role: bool) -> None:
    async with secured() as member:
        paced = Paced(member.member, member.served.services)
        await paced.limit()
        await member.by("both", "KV/Put", put(b"r/1", 200))
        waiting = asyncio.create_task(member.by("both", "KV/Put", put(b"r/2")))
        await until(lambda: member.member.applier.store.operations.over_quota["delayed"] == 1)
        await member.by("root", "Auth/RoleAdd", pb.AuthRoleAddRequest(name="unrelated"))
        for role in () if keeps_role else member.member.applier.auth.user("both").roles:
            await member.by("root", "Auth/RoleDelete", pb.AuthRoleDeleteRequest(role=role))
        paced.run(1)
        [outcome] = await asyncio.gather(waiting, return_exceptions=True)
        assert isinstance(outcome, pb.PutResponse) if keeps_role else "permission denied" in str(outcome)


@pytest.mark.sources
@pytest.mark.parametrize("overtaken_attempts", [0, 4])
async def test_a_write_that_gains_its_permission_on_the_way_gets_no_unchecked_overdraft(
    monkeypatch: pytest.MonkeyPatch, overtaken_attempts: int
) -> None:
    async with secured() as member:
        local, admission = member.member, member.served.services.gate.admission
        await local.propose_and_wait(CommandKind.FEATURE_LEVEL, encode_level(HISTORY_LEVEL, [MEMBER_ID]))
        await member.by("both", "KV/Put", put(b"r/1", 80))
        rule = QuotaSetRequest(rule=QuotaRule(prefix=b"r/", max_bytes=100))
        await local.propose_and_wait(CommandKind.QUOTA_SET, rule.SerializeToString(), MEMBER)
        shown, enter = await member.as_user("reader"), admission.enter
        grant = pb.AuthUserGrantRoleRequest(user="reader", role="writer")
        changes = [
            (CommandKind.ROLE_ADD, pb.AuthRoleAddRequest(name=f"{n}")) for n in range(1, overtaken_attempts)
        ]
        changes.append((CommandKind.USER_GRANT_ROLE, grant))

        def change_auth() -> None:
            if changes:
                kind, request = changes.pop(0)
                local.propose(kind, request.SerializeToString(), lambda _: None, MEMBER)

        def overtake(*write: Any) -> bool:
            change_auth()
            local.propose(*write[:4])
            return True

        def enter_late(*ticket: Any) -> None:
            change_auth()
            asyncio.get_running_loop().call_soon(enter, *ticket)

        if overtaken_attempts:
            local.consensus.divert = overtake
        else:
            monkeypatch.setattr(admission, "enter", enter_late)
        request = pb.PutRequest(key=b"r/1", value=DELETED_JSON.ljust(700))
        assert "its limit is 100" in (await member.client.refused("KV/Put", request, shown))[1]
        assert not changes
