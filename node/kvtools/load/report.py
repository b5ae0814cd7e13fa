"""Adds up the load that each member reports.  These classes' fields are the JSON of `kvctl top`."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from kvclient.keys import as_text
from kvnode.pb.load_pb2 import GrowthRow, LoadRow, TopResponse, Trend
from kvnode.pb.quota_pb2 import QuotaUsage

__all__ = [
    "GROWTH_S",
    "ORDERS",
    "Cpu",
    "Growth",
    "Load",
    "Member",
    "Memory",
    "Quota",
    "Report",
    "Space",
    "add_up",
    "quota_of",
]

#: The period over which growth is measured.  A member that started within it also counts the writes that it
#: applied to catch up.
GROWTH_S: Final = 30
#: The fields whose sum sorts the rows.
ORDERS: Final = {
    "cost": ("cores",),
    "reads": ("reads_per_s",),
    "writes": ("writes_per_s",),
    "bytes": ("received_bytes_per_s", "sent_bytes_per_s"),
    "watches": ("watches",),
    "refused": ("refused_per_s",),
}

#: "rest" is the row that sums up everything that has no separate row.
Kind = Literal["user", "host", "prefix", "rest"]


@dataclass(frozen=True, slots=True)
class Member:
    name: str
    state: Literal["counted", "silent", "unsupported"]
    error: str = ""
    #: How long the member has been collecting statistics, up to ten minutes.
    period_s: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The load from one client or on one prefix, summed over all members."""

    kind: Kind
    name: str
    cores: float
    reads_per_s: float
    writes_per_s: float
    other_requests_per_s: float
    refused_per_s: float
    received_bytes_per_s: float
    sent_bytes_per_s: float
    events_per_s: float
    watches: int
    latency_ms: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Growth:
    kind: Kind
    name: str
    written_bytes_per_s: float
    #: Created minus deleted.
    keys_per_s: float
    keys: int | None


@dataclass(frozen=True, slots=True)
class Forecast:
    period_s: float
    bytes_per_s: float
    full_in_s: float | None


@dataclass(frozen=True, slots=True)
class Space:
    """The store of the member with the least free space, because a full member stops all writes."""

    used_bytes: int
    quota_bytes: int
    #: Forecasts from the growth in the last 30 s and in the last 10 minutes.
    recent: Forecast
    lasting: Forecast


@dataclass(frozen=True, slots=True, kw_only=True)
class Cpu:
    """The cores that all members use, and what for."""

    cores: float
    clients: float
    replication: float
    #: Background work, such as compactions.
    upkeep: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Memory:
    """The memory that the data needs, and the capacity of the fullest member."""

    needed_bytes: int
    capacity_bytes: int
    warning: str
    #: The client that has added the most data since the warning began.
    heaviest_client: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Quota:
    prefix: str
    rule: str
    used_ratio: float
    used_keys: int
    used_bytes: int
    max_keys: int
    max_bytes: int
    max_bytes_per_second: int
    report_only: bool


@dataclass(slots=True, kw_only=True)
class Report:
    members: list[Member] = field(default_factory=list)
    #: Why there are no figures at all.
    error: str = ""
    space: Space | None = None
    #: None if a member is too old to report it.
    cpu: Cpu | None = None
    memory: Memory | None = None
    clients: list[Load] = field(default_factory=list)
    prefixes: list[Load] = field(default_factory=list)
    #: The PREFIX argument of `kvctl top`, if any.  ``folders`` and ``keys`` are the heaviest under it.
    inside: str = ""
    folders: list[Load] = field(default_factory=list)
    keys: list[Load] = field(default_factory=list)
    growth: list[Growth] = field(default_factory=list)
    #: The prefix whose number of keys grows fastest.  It is reported separately from the prefix with the most
    #: written bytes, because those may be overwrites, whose space a compaction frees.
    most_new_keys: Growth | None = None
    quotas: list[Quota] = field(default_factory=list)
    quota_count: int = 0
    is_counting_quotas: bool = False
    quota_error: str = ""

    @property
    def is_complete(self) -> bool:
        return not (self.error or self.quota_error) and all(
            member.state == "counted" for member in self.members
        )


def add_up(answers: Sequence[TopResponse], limit: int, order: str = "cost") -> Report:
    """Combine the answers, one from each member and at least one, into a report."""
    # Every member applies the same writes, so growth is taken from one member instead of being summed.  Avoid
    # a member that is partitioned or has just started, because its figures would be off.
    reference = max(
        answers,
        key=lambda answer: (
            answer.header.raft_term,
            answer.lasting.period_ms >= GROWTH_S * 1000,
            answer.header.revision,
        ),
    )
    named = [row for row in reference.growth if not row.is_rest]
    rest = named[limit:] + [row for row in reference.growth if row.is_rest]
    growth = [_growth("prefix", [row], reference.growth_ms) for row in named]
    gaining = [row for row in growth if row.keys_per_s > 0]

    def heaviest(table: str) -> list[Load]:
        rows = ((row, answer.usage_ms) for answer in answers for row in getattr(answer, table))
        return _heaviest(rows, limit, order)

    return Report(
        space=_space(answers, reference),
        cpu=_cpu(answers) if all(answer.cpu_us for answer in answers) else None,
        memory=_memory(answers),
        clients=heaviest("clients"),
        prefixes=heaviest("prefixes"),
        folders=heaviest("folders")[:limit],
        keys=heaviest("keys")[:limit],
        growth=growth[:limit] + ([_growth("rest", rest, reference.growth_ms)] if rest else []),
        most_new_keys=max(gaining, key=lambda row: row.keys_per_s, default=None),
    )


def quota_of(usage: QuotaUsage) -> Quota:
    return Quota(
        prefix=as_text(usage.prefix),
        rule=as_text(usage.rule.prefix),
        used_ratio=usage.used_ratio,
        used_keys=usage.used_keys,
        used_bytes=usage.used_bytes,
        max_keys=usage.rule.max_keys,
        max_bytes=usage.rule.max_bytes,
        max_bytes_per_second=usage.rule.max_bytes_per_second,
        report_only=usage.rule.report_only,
    )


def _rate(count: int, period_ms: int) -> float:
    """Return the count per second.

    The period counts as at least 1 s, so that a member that has just started shows no spike.
    """
    return count * 1000 / max(period_ms, 1000)


def _heaviest(rows: Iterable[tuple[LoadRow, int]], limit: int, order: str) -> list[Load]:
    groups: defaultdict[tuple[Kind, str], list[tuple[LoadRow, int]]] = defaultdict(list)
    for row, period_ms in rows:
        kind: Kind = "rest" if row.is_rest else "user" if row.user else "host" if row.host else "prefix"
        groups[kind, row.user or row.host or as_text(row.prefix)].append((row, period_ms))
    rest = groups.pop(("rest", ""), [])
    loads = sorted(
        (_load(kind, name, group) for (kind, name), group in groups.items()),
        key=lambda load: (-sum(getattr(load, name) for name in ORDERS[order]), -load.watches, load.name),
    )
    rest += (row for load in loads[limit:] for row in groups[load.kind, load.name])
    return loads[:limit] + ([_load("rest", "", rest)] if rest else [])


def _load(kind: Kind, name: str, rows: Sequence[tuple[LoadRow, int]]) -> Load:
    def rate(counter: str) -> float:
        return sum(_rate(getattr(row, counter), period_ms) for row, period_ms in rows)

    requests_per_s = rate("reads") + rate("writes")
    return Load(
        kind=kind,
        name=name,
        cores=rate("cost_us") / 1e6,
        reads_per_s=rate("reads"),
        writes_per_s=rate("writes"),
        other_requests_per_s=rate("other_requests"),
        refused_per_s=rate("refused"),
        received_bytes_per_s=rate("received_bytes"),
        sent_bytes_per_s=rate("sent_bytes"),
        events_per_s=rate("events"),
        watches=sum(row.watches for row, _ in rows),
        latency_ms=rate("duration_us") / requests_per_s / 1000
        if requests_per_s and rate("duration_us")
        else None,
    )


def _growth(kind: Kind, rows: Sequence[GrowthRow], period_ms: int) -> Growth:
    name = as_text(rows[0].prefix) if kind == "prefix" else ""
    return Growth(
        kind=kind,
        name=name,
        written_bytes_per_s=_rate(sum(row.written_bytes for row in rows), period_ms),
        keys_per_s=_rate(sum(row.created_keys - row.deleted_keys for row in rows), period_ms),
        keys=rows[0].keys if name else None,
    )


def _cpu(answers: Sequence[TopResponse]) -> Cpu:
    def cores(counter: str) -> float:
        return sum(_rate(getattr(answer, counter), answer.usage_ms) for answer in answers) / 1e6

    return Cpu(
        cores=cores("cpu_us"),
        clients=sum(_rate(row.cost_us, answer.usage_ms) for answer in answers for row in answer.clients)
        / 1e6,
        replication=cores("replication_us"),
        upkeep=cores("upkeep_us"),
    )


def _memory(answers: Sequence[TopResponse]) -> Memory | None:
    known = [answer.memory for answer in answers if answer.memory.capacity_bytes]
    if not known:
        return None
    fullest = max(known, key=lambda memory: memory.needed_bytes / memory.capacity_bytes)
    return Memory(
        needed_bytes=fullest.needed_bytes,
        capacity_bytes=fullest.capacity_bytes,
        warning=fullest.warning,
        heaviest_client=max(known, key=lambda memory: memory.heaviest_bytes).heaviest_client,
    )


def _space(answers: Sequence[TopResponse], reference: TopResponse) -> Space:
    fullest = min(
        answers, key=lambda answer: (not answer.quota_bytes, answer.quota_bytes - answer.used_bytes)
    )
    free_bytes = fullest.quota_bytes - fullest.used_bytes

    def forecast(trend: Trend) -> Forecast:
        pace = _rate(trend.grown_bytes, trend.period_ms)
        full_in_s = 0.0 if free_bytes <= 0 else free_bytes / pace if pace > 0 else None
        return Forecast(trend.period_ms / 1000, pace, full_in_s if fullest.quota_bytes else None)

    return Space(
        fullest.used_bytes, fullest.quota_bytes, forecast(reference.recent), forecast(reference.lasting)
    )
