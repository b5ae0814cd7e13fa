"""The Load service: who loads this member, which prefixes grow, and when the store will be full.

It serves `kvctl top`.  The ``Meter`` counts requests in tables, by client and by key prefix, and starts new
tables in each *period*.  A report lists the heaviest rows.  Rows beyond the limit, and rows that the caller
may not see, are summed up in one row, ``REST``.
"""

import asyncio
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final

from kvnode.api.cpu_time import Shares
from kvnode.api.gate import Gate
from kvnode.api.load.flow import HOST, USER
from kvnode.api.load.key_sample import KEY_BYTES, SampledRequest
from kvnode.api.load.usage import REST, ROWS, Table, Usage
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import Call
from kvnode.api.slots import slot_in
from kvnode.auth.caller import Caller
from kvnode.auth.errors import AuthError
from kvnode.base.poller import Poller
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import Steps
from kvnode.pb import load_pb2 as pb
from kvnode.storage.keyspace import prefix_end

__all__ = ["LoadService"]

PERIOD_S: Final = 5.0
#: How many periods are covered by the growth table and the ``recent`` trend, and by the ``lasting`` trend.
GROWTH_PERIODS: Final = 6
TREND_PERIODS: Final = 120
DEFAULT_ROWS: Final = 100
#: How many rows of a report are processed in one scheduler step, which takes about a millisecond.  Other work
#: runs between any two steps, so with only one row per step a report could take minutes.
STEP_ROWS: Final = 64

#: The rows are sorted by the first field.
_USAGE: Final = (
    "cost_us", "reads", "writes", "other_requests", "refused", "received_bytes", "sent_bytes", "duration_us",
    "events",
)  # fmt: skip
_GROWTH: Final = ("written_bytes", "created_keys", "deleted_keys")

_Estimates = dict[bytes, dict[str, Any]]


class LoadService:
    """kvcluster.Load.  It also owns the timer that starts each new period of the meter."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._member = gate.member
        self._loop = asyncio.get_running_loop()
        self._periods = 0
        #: The time and the size of the records at the beginning of each period.
        self._sizes = deque([self._size()], maxlen=TREND_PERIODS + 1)
        self._timer = Poller()
        self._timer.start(PERIOD_S, self._begin_period)
        gate.member.hub.on_changes = gate.meter.count_changes

    def rpcs(self) -> Sequence[Rpc]:
        unary = partial(self._gate.unary, allowed_on_learner=True, is_cancellable=True)
        return (unary("/kvcluster.Load/Top", self.top, Policy(Access.ANY_USER, Token.LOCAL, audit="prefix")),)

    def close(self) -> None:
        self._timer.stop()

    async def top(self, request: pb.TopRequest, call: Call) -> pb.TopResponse:
        async with slot_in(self._gate.admission.reports, self._gate.flow(call)):
            report = self._report(self._gate.read_caller(call), request.limit or DEFAULT_ROWS, request.prefix)
            return await this_scheduler().run(_in_larger_steps(report), Priority.CLIENT)

    def _report(self, caller: Caller | None, limit: int, prefix: bytes) -> Steps[pb.TopResponse]:
        member = self._member
        meter = self._gate.meter
        now_s = self._loop.time()
        used_bytes = member.state.db_size_bytes
        quota_bytes = member.stats.file_quota_bytes or member.config.quota_backend_bytes or 0
        room_bytes = max(quota_bytes - used_bytes, 0) if quota_bytes else None
        shares = self._gate.cpu.shares()
        sample = meter.sample.under(prefix) if prefix else []
        response = pb.TopResponse(
            memory=self._memory(caller),
            cpu_us=shares.cpu_us,
            replication_us=shares.replication_us,
            upkeep_us=shares.upkeep_us,
            usage_ms=_milliseconds(now_s - meter.clients.since_s),
            growth_ms=_milliseconds(now_s - meter.growth.since_s),
            used_bytes=used_bytes,
            quota_bytes=quota_bytes,
            recent=self._trend(GROWTH_PERIODS, room_bytes),
            lasting=self._trend(TREND_PERIODS, room_bytes),
        )
        may_read = partial(self._may_read, caller)
        # All rows are taken now, because a new period may begin between the steps.
        lists: list[tuple[Any, Callable[[bytes], dict[str, Any]], _Sums]] = [
            (response.clients, _client, _Sums(meter.clients, shares, _USAGE, partial(self._may_see, caller))),
            (
                response.prefixes,
                lambda name: {"prefix": name},
                _Sums(meter.prefixes, shares, _USAGE, may_read),
            ),
            (response.growth, self._grown_prefix, _Sums(meter.growth, shares, _GROWTH, may_read)),
        ]
        for rows, name_fields, sums in lists:
            for name, counts in (yield from sums.heaviest(limit)):
                rows.add(**({"is_rest": True} if name == REST else name_fields(name)), **counts)
                yield None
        estimates = yield from self._sum_sample(caller, len(prefix), sample, shares)
        for rows, found in zip((response.folders, response.keys), estimates, strict=True):
            for name in sorted(found, key=lambda name: -found[name]["cost_us"])[:limit]:
                rows.add(prefix=name, **{field: round(count) for field, count in found[name].items()})
        return response

    def _sum_sample(
        self, caller: Caller | None, start: int, sample: list[tuple[SampledRequest, float]], shares: Shares
    ) -> Steps[tuple[_Estimates, _Estimates]]:
        """Add up sampled requests by key, and by folder: the key up to its first slash from offset ``start``.

        Keys that the caller may not read are dropped, and not even summed up in a ``REST`` row.  Such a row
        would show whether any key has the requested prefix, so a user could guess keys one letter at a time.
        """
        folders: _Estimates = defaultdict(lambda: defaultdict(float))
        keys: _Estimates = defaultdict(lambda: defaultdict(float))
        for request, weight in sample:
            yield None
            if not self._may_read(caller, request.key, is_key=len(request.key) < KEY_BYTES):
                continue
            usage = Usage()
            folder = request.key[: request.key.find(b"/", start) + 1]
            usage.add(request.kind, request.cost_us, request.received_bytes, request.sent_bytes, 0)
            for field, count in _counts(usage, _USAGE, shares.of(usage)).items():
                keys[request.key][field] += count * weight
                if folder:
                    folders[folder][field] += count * weight
        return folders, keys

    def _memory(self, caller: Caller | None) -> pb.StateMemory:
        budget = self._gate.state_budget
        budget.measure()
        memory = pb.StateMemory(
            needed_bytes=budget.needed_bytes, capacity_bytes=budget.plan.capacity, warning=budget.warning
        )
        for client, size_bytes in budget.heaviest()[:1]:
            if self._may_see(caller, client):
                memory.heaviest_client, memory.heaviest_bytes = client.decode(), size_bytes
        return memory

    def _may_see(self, caller: Caller | None, client: bytes) -> bool:
        return (
            caller is None
            or self._member.applier.auth.is_root(caller)
            or client == USER + caller.user.encode()
        )

    def _may_read(self, caller: Caller | None, prefix: bytes, *, is_key: bool = False) -> bool:
        range_end = b"" if is_key else prefix_end(prefix) or b"\0"
        try:
            if caller is not None:
                auth = self._member.applier.auth  # users and roles may change between the steps
                auth.check_read(Caller(caller.user, auth.revision), prefix or b"\0", range_end)
        except AuthError:
            return False
        return True

    def _grown_prefix(self, prefix: bytes) -> dict[str, Any]:
        keys = self._member.applier.store.index.count(prefix, prefix_end(prefix)) if prefix else 0
        return {"prefix": prefix, "keys": keys}

    def _trend(self, periods: int, room_bytes: int | None) -> pb.Trend:
        then_s, then_bytes = self._sizes[max(len(self._sizes) - periods - 1, 0)]
        now_s, now_bytes = self._size()
        trend = pb.Trend(
            grown_bytes=now_bytes - then_bytes, period_ms=_milliseconds(now_s - then_s), full_in_s=-1
        )
        if room_bytes is not None and (trend.grown_bytes > 0 or not room_bytes):
            trend.full_in_s = min(room_bytes * trend.period_ms // max(trend.grown_bytes, 1) // 1000, 2**62)
        return trend

    def _size(self) -> tuple[float, int]:
        return self._loop.time(), self._member.applier.store.retained_bytes

    def _begin_period(self) -> None:
        meter = self._gate.meter
        now_s = self._loop.time()
        self._sizes.append(self._size())
        self._periods += 1
        meter.clients.begin_period(now_s)
        meter.prefixes.begin_period(now_s)
        meter.sample.begin_period()
        self._gate.cpu.begin_period()
        if self._periods % GROWTH_PERIODS == 0:
            meter.growth.begin_period(now_s)


def _in_larger_steps(report: Steps[pb.TopResponse]) -> Steps[pb.TopResponse]:
    while True:
        try:
            for _ in range(STEP_ROWS):
                next(report)
        except StopIteration as done:
            response: pb.TopResponse = done.value
            return response
        yield None


class _Sums:
    """Adds up the rows of a table for one caller."""

    def __init__(
        self, table: Table, shares: Shares, fields: Sequence[str], is_visible: Callable[[bytes], bool]
    ) -> None:
        self._rows = [(name, usage, shares.of(usage)) for name, usage in table.rows()]
        self._watches = table.watches
        self._fields = fields
        self._is_visible = is_visible

    def heaviest(self, limit: int) -> Steps[list[tuple[bytes, Counter[str]]]]:
        """Return at most ``limit`` rows, and then the rest if there is any."""
        sums: defaultdict[bytes, Counter[str]] = defaultdict(Counter)
        for name, usage, cost_us in self._rows:
            sums[self._visible_name(name)].update(_counts(usage, self._fields, cost_us))
            yield None
        other_watches = self._watches.total()
        for name, watches in self._watches.most_common(ROWS):
            sums[self._visible_name(name)]["watches"] += watches
            other_watches -= watches
            yield None
        rest = sums.pop(REST, Counter()) + Counter(watches=other_watches)
        ordered = sorted(sums.items(), key=lambda row: (-row[1][self._fields[0]], -row[1]["watches"]))
        for _, counts in islice(ordered, limit, None):
            rest.update(counts)
            yield None
        return ordered[:limit] + ([(REST, rest)] if rest else [])

    def _visible_name(self, name: bytes) -> bytes:
        return name if self._is_visible(name) else REST


def _counts(usage: Usage, fields: Sequence[str], cost_us: int) -> dict[str, int]:
    return {field: cost_us if field == "cost_us" else getattr(usage, field) for field in fields}


def _client(name: bytes) -> dict[str, Any]:
    kind, start = ("user", USER) if name.startswith(USER) else ("host", HOST)
    return {kind: name[len(start) :].decode()}


def _milliseconds(seconds: float) -> int:
    """Convert to milliseconds, but at least 1, because clients divide by the result."""
    return max(round(seconds * 1000), 1)
