"""Quotas in a simulation: rules come and go, and each member's usage must always equal a recount."""

from typing import TYPE_CHECKING

from google.protobuf.message import Message
from kvnode.apply.applier import Applier
from kvnode.apply.commands import CommandKind
from kvnode.apply.errors import QuotaExceededError
from kvnode.auth.records import ROOT
from kvnode.pb import quota_pb2 as pb
from kvnode.pb import rpc_pb2 as rpc
from kvtest.members.state_machine import kind_of
from kvtest.raft.invariants import InvariantBrokenError
from kvtest.sim.recount import recount, usage_of

if TYPE_CHECKING:
    from kvtest.sim.world import SimWorld

__all__ = ["SimQuotas"]

PATTERNS = (b"", b"k", b"l", b"q/", b"q/*/", b"q/*/", b"q/a/")
KEYS = [b"q/%c/%d" % (child, number) for child in b"abc" for number in range(6)]


class SimQuotas:
    def __init__(self, world: "SimWorld") -> None:
        self._world = world
        #: How far the rules were counted, by applied index.
        self._cursors: dict[int, list[bytes | None]] = {}

    def change_rule(self) -> None:
        rng = self._world.chance
        pattern = rng.choice(PATTERNS)
        rule = pb.QuotaRule(prefix=pattern, max_keys=rng.choice([0, 3, 7]), max_bytes=rng.choice([0, 700]))
        rule.report_only = b"last".startswith(pattern)  # the run's last write must succeed
        if rng.random() < 0.3:
            self._propose(CommandKind.QUOTA_DELETE, pb.QuotaDeleteRequest(prefix=pattern))
        else:
            self._propose(CommandKind.QUOTA_SET, pb.QuotaSetRequest(rule=rule))

    def write(self) -> None:
        rng, process = self._world.chance, self._world.somebody()
        leases = process.applier.lessor.leases() if process is not None and rng.random() < 0.3 else []
        key, value = rng.choice(KEYS), b"q" * rng.randrange(300)
        put = rpc.PutRequest(key=key, value=value, lease=rng.choice(leases or [0]))
        deletion = rpc.DeleteRangeRequest(key=rng.choice(KEYS), range_end=rng.choice([b"", b"", key]))
        ops = [rpc.RequestOp(request_put=put), rpc.RequestOp(request_delete_range=deletion)]
        request = rng.choice([put, put, put, put, deletion, rpc.TxnRequest(success=ops)])
        self._propose(kind_of(request), request)

    def _propose(self, kind: CommandKind, request: Message) -> None:
        def done(result: object) -> None:
            if isinstance(result, QuotaExceededError):
                self._world.note("over quota", result)

        if (process := self._world.somebody()) is not None:
            self._world.clients.propose(process, ROOT, kind, request.SerializeToString(), done)

    def check(self, member: int, applier: Applier) -> None:
        if not (rules := applier.quotas.table.in_order()):
            return
        cursors = [rule.cursor for rule in rules]
        if self._cursors.setdefault(applier.applied_index, cursors) != cursors:
            raise InvariantBrokenError(f"member {member} has counted other keys for its quotas: {cursors}")
        history, revision = self._world.history, applier.store.current_revision
        found = {key: history.value_at(key, revision) for key in history.versions}
        values = {key: value for key, value in found.items() if value is not None}
        for rule in rules:
            self._world.counts["recounted" if rule.cursor is None else "recounted in part"] += 1
            if usage_of(rule) != (expected := recount(rule.pattern, values, rule.cursor)):
                raise InvariantBrokenError(
                    f"wrong usage of {rule.pattern!r} on member {member}: {usage_of(rule)}, not {expected}"
                )
