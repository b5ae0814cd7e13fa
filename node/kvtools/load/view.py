"""Formats a load report as sentences and tables, for the terminal and the browser.  All text is printable."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, Literal

from kvtools.load.report import GROWTH_S, Cpu, Growth, Load, Memory, Quota, Report, Space
from kvtools.output.go_text import quoted, size

__all__ = ["Line", "Table", "lines_of", "quota_line", "tables_of"]

Level = Literal["", "warning", "bad"]

_DAY_S: Final = 86400
_NEARLY_FULL: Final = 0.8
#: A narrow terminal drops the last columns first.
_LOAD_COLUMNS: Final = (
    "Cores", "Reads/s", "Writes/s", "Refused/s", "Watches", "Bytes/s", "Latency", "Other/s", "Events/s",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Line:
    text: str
    level: Level = ""


@dataclass(frozen=True, slots=True)
class Row:
    cells: Sequence[str]
    #: The length of its bar, from 0 to 1.
    share: float
    prefix: str = ""
    level: Level = ""


@dataclass(frozen=True, slots=True)
class Table:
    title: str
    columns: Sequence[str]
    rows: Sequence[Row]


def lines_of(report: Report) -> Iterator[Line]:
    if report.space is None:
        yield Line(f"The load is unknown: {_printable(report.error)}", "bad")
        return
    yield from _members(report)
    if report.cpu is not None:
        yield _cpu(report.cpu)
    if report.inside and not report.keys:
        yield Line(f"No recent request was seen for a key in {_printable(report.inside)} that you may read.")
    if report.memory is not None:
        yield from _memory(report.memory)
    yield from _space(report.space)
    yield from _fastest_growing(report)
    if report.quota_error:
        yield Line(f"The quotas are unknown: {_printable(report.quota_error)}", "warning")
    if report.is_counting_quotas:
        yield Line("The keys of a new quota are still being counted, so its usage may be higher.", "warning")


def tables_of(report: Report) -> list[Table]:
    """Return the tables that have rows, without their empty columns."""
    is_cut = report.quota_count > len(report.quotas)
    keys = [replace(row, prefix="") for row in _load_rows(report.keys)]
    tables = (
        Table("Folders", ("Prefix", *_LOAD_COLUMNS), list(_load_rows(report.folders))),
        Table("Hottest keys", ("Key", *_LOAD_COLUMNS), keys),
        Table("Clients", ("Client", *_LOAD_COLUMNS), list(_load_rows(report.clients))),
        Table("Prefixes", ("Prefix", *_LOAD_COLUMNS), list(_load_rows(report.prefixes))),
        Table("Growth", ("Prefix", "Written/s", "New keys/s", "Keys"), list(_growth_rows(report.growth))),
        Table(
            f"Quotas ({len(report.quotas)} of {report.quota_count})" if is_cut else "Quotas",
            ("Prefix", "Used", "Mode", "Keys", "Bytes", "Max bytes/s", "Rule"),
            [_quota_row(quota) for quota in report.quotas],
        ),
    )
    return [_without_empty_columns(table) for table in tables if table.rows]


def _without_empty_columns(table: Table) -> Table:
    kept = [at for at in range(len(table.columns)) if any(row.cells[at] for row in table.rows)]
    rows = [Row([row.cells[at] for at in kept], row.share, row.prefix, row.level) for row in table.rows]
    return Table(table.title, [table.columns[at] for at in kept], rows)


def _members(report: Report) -> Iterator[Line]:
    counted = [member for member in report.members if member.state == "counted"]
    yield Line(f"The load of {len(counted)} of {len(report.members)} members, in the last 5 to 10 s.")
    for member in report.members:
        if member.state != "counted":
            yield Line(_printable(f"The requests to {member.name} are missing: {member.error}"), "warning")
    if new := [
        f"{member.name} ({member.period_s:.0f} s ago)" for member in counted if member.period_s < GROWTH_S
    ]:
        yield Line(_printable(f"Counting only since the start: {', '.join(new)}."), "warning")


def _cpu(cpu: Cpu) -> Line:
    other = max(cpu.cores - cpu.clients - cpu.replication - cpu.upkeep, 0)
    return Line(
        f"They use {cpu.cores:.2f} cores: clients {cpu.clients:.2f}, replication {cpu.replication:.2f},"
        f" maintenance {cpu.upkeep:.2f}, other {other:.2f}."
    )


def _memory(memory: Memory) -> Iterator[Line]:
    if not memory.warning:
        yield Line(
            f"The data needs {size(memory.needed_bytes)} of its {size(memory.capacity_bytes)} of memory."
        )
        return
    yield Line(_printable(f"Memory is low: {memory.warning}"), "bad")
    if memory.heaviest_client:
        yield Line(_printable(f"Since that warning, {memory.heaviest_client} has added the most."), "bad")


def _space(space: Space) -> Iterator[Line]:
    if not space.quota_bytes:
        yield Line(f"The store has {size(space.used_bytes)}, and only its disks limit it.")
        return
    used = f"{size(space.used_bytes)} of {size(space.quota_bytes)}"
    ratio = space.used_bytes / space.quota_bytes
    if ratio >= 1:
        yield Line(f"The store is full: it has {used}.", "bad")
        return
    yield Line(f"The store has {used} ({int(100 * ratio)}%).", "warning" if ratio >= _NEARLY_FULL else "")
    has_long_term = space.lasting.period_s > 2 * space.recent.period_s
    for forecast in (space.recent, space.lasting) if has_long_term else (space.recent,):
        period = f"the last {_duration(forecast.period_s)}"
        if forecast.full_in_s is None:
            yield Line(f"The store has not grown in {period}.")
        else:
            pace = f"At the pace of {period} ({size(round(forecast.bytes_per_s))}/s)"
            level: Level = "warning" if forecast.full_in_s < _DAY_S else ""
            yield Line(f"{pace}, the store is full in {_duration(forecast.full_in_s)}.", level)


def _fastest_growing(report: Report) -> Iterator[Line]:
    paces: dict[str, list[str]] = {}
    for row in report.growth[:1]:
        if row.kind == "prefix" and row.written_bytes_per_s:
            paces[_name(row)] = [f"{_bytes(row.written_bytes_per_s)}/s"]
    if most := report.most_new_keys:
        paces.setdefault(_name(most), []).append(f"{_number(most.keys_per_s)} keys/s")
    if named := [f"{name} ({', '.join(rates)})" for name, rates in paces.items()]:
        yield Line(f"Growing fastest: {' and '.join(named)}.")


def _load_rows(loads: Sequence[Load]) -> Iterator[Row]:
    total = sum(load.cores for load in loads) or 1
    for load in loads:
        cells = (
            _name(load),
            f"{load.cores:.3f}",
            *map(_number, (load.reads_per_s, load.writes_per_s, load.refused_per_s, load.watches)),
            _bytes(load.received_bytes_per_s + load.sent_bytes_per_s),
            f"{_number(load.latency_ms)} ms" if load.latency_ms else "",
            *map(_number, (load.other_requests_per_s, load.events_per_s)),
        )
        prefix = load.name if load.kind == "prefix" else ""
        yield Row(cells, load.cores / total, prefix, "warning" if load.refused_per_s else "")


def _growth_rows(growth: Sequence[Growth]) -> Iterator[Row]:
    total = sum(row.written_bytes_per_s for row in growth) or 1
    for row in growth:
        keys = "" if row.keys is None else f"{row.keys:,}"
        cells = (_name(row), _bytes(row.written_bytes_per_s), _number(row.keys_per_s), keys)
        yield Row(cells, row.written_bytes_per_s / total, row.name)


def quota_line(quota: Quota) -> Line:
    """Return a quota and its usage as one sentence."""
    row = _quota_row(quota)
    name, percent, _, keys, stored, rate, _ = row.cells
    parts = [percent and f"{percent} used", f"{keys} keys", stored]
    parts += [rate and f"writes of up to {rate} a second", "not enforced" if quota.report_only else ""]
    return Line(text=f"Quota of {name}: {', '.join(filter(None, parts))}.", level=row.level)


def _quota_row(quota: Quota) -> Row:
    ratio = quota.used_ratio
    cells = (
        _printable(quota.prefix) or "(all keys)",
        f"{int(100 * ratio)}%" if quota.max_keys or quota.max_bytes else "",
        "report" if quota.report_only else "",
        f"{quota.used_keys:,}" + (f" of {quota.max_keys:,}" if quota.max_keys else ""),
        size(quota.used_bytes) + (f" of {size(quota.max_bytes)}" if quota.max_bytes else ""),
        _bytes(quota.max_bytes_per_second),
        "" if quota.rule == quota.prefix else _printable(quota.rule),
    )
    is_refusing = ratio >= 1 and not quota.report_only
    level: Level = "bad" if is_refusing else "warning" if ratio >= _NEARLY_FULL else ""
    return Row(cells, min(ratio, 1), quota.prefix, level)


def _name(row: Load | Growth) -> str:
    return "(all others)" if row.kind == "rest" else _printable(row.name) or "(no prefix)"


def _printable(text: str) -> str:
    """Escape unprintable characters.  With line breaks or bidi marks, a key could forge a row."""
    return quoted(text)[1:-1].replace('\\"', '"')


def _number(value: float) -> str:
    return "" if not value else f"{value:,.0f}" if abs(value) >= 10 else f"{value:.2g}"


def _bytes(count: float) -> str:
    return size(round(count)) if count else ""


def _duration(seconds: float) -> str:
    if seconds > 365 * _DAY_S:
        return "more than a year"
    units = ((_DAY_S, "days"), (3600, "h"), (60, "min"))
    length_s, unit = next((entry for entry in units if seconds >= 2 * entry[0]), (1, "s"))
    return f"{seconds / length_s:.0f} {unit}"
