"""Lays out the facts of `status` in 80 columns."""

import re
import textwrap
from collections.abc import Iterator, Sequence
from typing import Final

from kvtools.output.go_text import size

from kvoperator.model.follow import Phase, lag_at
from kvoperator.model.risk import ALL_WRITES, UNKNOWN, Survives
from kvoperator.model.status import from_timestamp
from kvoperator.plugin.commands import as_quoted
from kvoperator.plugin.kubectl import Json

__all__ = ["WIDTH", "lines_of"]

WIDTH: Final = 80
_LABEL_WIDTH: Final = 11
_COMMAND: Final = re.compile(r"(?<=: )((?:kubectl|etcdctl|kvctl) .*?)(?:\. |; |$)")
_MAX_NAMED: Final = 5
"""Longer lists of users, tenants and problems are cut, so that the status fits on a screen."""
_SERVES: Final = {True: "serves", False: "doesn't serve", None: "may not serve"}
_SURVIVES: Final = {
    Survives.ZONE: "the loss of any one node or zone",
    Survives.NODE: "the loss of any one node, but don't count on it for a zone",
    Survives.NOTHING: "nothing: the loss of one node can stop it",
}
_AT_RISK: Final = {ALL_WRITES: "all writes, if its volumes are lost", UNKNOWN: "unknown"}
_OPERATOR: Final = {True: "; the operator runs", False: "; no operator runs", None: ""}


def lines_of(facts: Json, now_s: float) -> Iterator[str]:
    serves = _SERVES[facts["serves"]]
    yield from _wrapped(f"{facts['namespace']}/{facts['name']} {serves}: {facts['status']}")
    about = [
        f"{label} {facts[key]}" for label, key in (("version", "version"), ("ID", "clusterID")) if facts[key]
    ]
    about += [
        "TLS" if facts["tls"] else "no TLS",
        "authentication" if facts["authentication"] else "no authentication",
    ]
    yield from _wrapped(", ".join(about))
    if facts["members"]:
        columns = ("MEMBER", "ROLE", "HEALTH", "REVISION", "SIZE", "RESTARTS", "NODE")
        yield from _table(columns, [_member_row(member) for member in facts["members"]])
    if facts["certificates"]:
        rows = [
            (
                row["use"],
                row["secret"],
                _relative_time(row["expires"], now_s),
                _relative_time(row["authorityExpires"], now_s),
            )
            for row in facts["certificates"]
        ]
        yield from _table(("CERTIFICATE", "SECRET", "EXPIRES", "CA EXPIRES"), rows)
    yield ""
    for label, text in (
        *_risks(facts, now_s),
        *_details(facts, now_s),
        *_users(facts),
        *_changes(facts),
        *_closing_lines(facts),
    ):
        yield from _wrapped(text, first=label.ljust(_LABEL_WIDTH), indent=_LABEL_WIDTH)
    for problem in facts["problems"][:_MAX_NAMED]:
        yield ""
        # A team can write a message, so none of its lines may look like the advice below it.
        first, *others = _wrapped(f"{problem['reason']}: {problem['message']}", first="! ", indent=2)
        yield from (first, *(f"|{line[1:]}" for line in others))
        for remedy in problem["remedies"]:
            yield from _wrapped(f"{remedy['purpose']}:", first="  ", indent=2)
            yield from _command_lines(remedy["command"])
        for number, part in enumerate(_COMMAND.split(problem["advice"])):
            yield from _command_lines(part) if number % 2 else _wrapped(part, first="  ", indent=2)
    if rest := facts["problems"][_MAX_NAMED:]:
        reasons = ", ".join(dict.fromkeys(problem["reason"] for problem in rest))
        yield ""
        yield from _wrapped(f"and {len(rest)} more ({reasons}); -o json lists all", first="! ")


def _member_row(member: Json) -> Sequence[object]:
    used = member.get("sizeBytes") and size(member["sizeBytes"])
    if used and member.get("quotaBytes"):
        used += f" ({100 * member['sizeBytes'] // member['quotaBytes']}%)"
    return (
        member["name"],
        member["role"],
        member["health"],
        member.get("revision"),
        used,
        member["restarts"],
        member["node"],
    )


def _risks(facts: Json, now_s: float) -> Iterator[tuple[str, str]]:
    at_risk = facts.get("writesAtRisk", UNKNOWN)
    bound = f"at most the last {at_risk.removeprefix('<')} of writes, if its volumes are lost"
    if at_risk == ALL_WRITES and facts["lastSnapshot"]:
        yield "At risk", "all writes since the last KVSnapshot, if its volumes are lost"
    else:
        yield "At risk", _AT_RISK.get(at_risk, bound)
    yield "Survives", _SURVIVES.get(facts.get("survives", UNKNOWN), "unknown")
    yield "Checked", _relative_time(facts.get("checkTime"), now_s) + _OPERATOR[facts.get("operatorRuns")]


def _details(facts: Json, now_s: float) -> Iterator[tuple[str, str]]:
    backup, snapshot, follow = facts["backup"], facts["lastSnapshot"], facts["follow"]
    if facts.get("outdated"):
        sections = {"Backups": backup, "Standby": follow, "Readers": facts.get("readers")}
        yield from ((label, "unknown") for label, section in sections.items() if section is not None)
        return
    if backup is not None:
        times = (("last", "lastSuccessTime"), ("next", "nextTime"), ("verified", "lastProofTime"))
        parts = [f"{label} {_relative_time(backup[key], now_s)}" for label, key in times if backup.get(key)]
        if backup.get("lagSeconds") is not None:
            parts.append(f"lag {backup['lagSeconds']:g} s")
        yield "Backups", ", ".join(parts if backup.get("lastSuccessTime") else ["none yet", *parts])
        if backup.get("earliestTime"):
            gaps = f"; gaps: {len(backup['gaps'])}" if backup.get("gaps") else ""
            yield "", f"restorable from {backup['earliestTime']} to {backup.get('latestTime')}{gaps}"
    elif snapshot or "snapshots" not in facts["notShown"]:
        yield "Backups", "no schedule (spec.backup)" if snapshot else "none; set spec.backup"
    if snapshot:
        yield "", f"last KVSnapshot: {snapshot['name']}, {_relative_time(snapshot['time'], now_s)}"
    if follow:
        parts = [str(follow.get("phase"))]
        if follow.get("revision") is not None:
            source = follow.get("sourceRevision")
            of = " of at least" if "syncTime" in follow and follow.get("phase") != Phase.PROMOTED else " of"
            parts.append(f"revision {follow['revision']}" + (f"{of} {source}" if source else ""))
        if follow.get("lagSeconds") is not None:
            parts.append(f"lag {lag_at(follow, now_s)} s")
        yield (
            "Standby",
            ", ".join(parts) + (f": {as_quoted(follow['message'])}" if follow.get("message") else ""),
        )
    if readers := facts.get("readers"):
        yield "Readers", f"{readers.get('summary')} serve"
        for reader in readers.get("members") or ():
            if not reader.get("ready"):
                yield "", f"{reader['name']}: {as_quoted(reader.get('message'))}"


def _users(facts: Json) -> Iterator[tuple[str, str]]:
    if users := facts.get("users"):
        yield "Users", _some(users, len(users))
    tenants = facts.get("tenants", {})
    troubled_first = sorted(
        tenants, key=lambda name: tenants[name]["watched"] and not tenants[name].get("full")
    )
    for number, namespace in enumerate(troubled_first[:_MAX_NAMED]):
        tenant = tenants[namespace]
        text = _some(tenant["users"], tenant["userCount"]) or "no KVUser"
        if tenant.get("full"):
            text += "; a quota is used up"
        if not tenant["watched"]:
            text = "add this namespace to the operator's watchNamespaces"
        yield "" if number else "Tenants", f"{namespace} has {tenant['prefix']}: {text}"
    if rest := troubled_first[_MAX_NAMED:]:
        full = sum(bool(tenants[name].get("full")) for name in rest)
        yield "", f"and {len(rest)} more, {full} with a used-up quota; -o json lists all"


def _some(names: Sequence[str], count: int) -> str:
    shown = names[:_MAX_NAMED]
    return ", ".join(shown) + (f" and {count - len(shown)} more" if count > len(shown) else "")


def _changes(facts: Json) -> Iterator[tuple[str, str]]:
    if restore := facts.get("restore"):
        detail = restore.get("error") or (restore.get("time") and f"the data of {restore['time']}")
        yield "Restore", ": ".join(filter(None, (restore.get("phase"), detail and as_quoted(detail))))
    if operation := facts["operation"]:
        yield "Operation", f"{operation.get('type')} {operation.get('target')}, step {operation.get('step')}"


def _closing_lines(facts: Json) -> Iterator[tuple[str, str]]:
    for why in dict.fromkeys(facts["notShown"].values()):
        yield (
            "Not shown",
            f"{', '.join(what for what, cause in facts['notShown'].items() if cause == why)}: {why}",
        )
    if not facts["problems"]:
        yield "Problems", "none"


def _relative_time(timestamp: str | None, now_s: float) -> str:
    if not timestamp:
        return "unknown"
    seconds = from_timestamp(timestamp) - now_s
    units = ((365 * 86400, "years"), (86400, "days"), (3600, "hours"), (60, "minutes"))
    length, unit = next((entry for entry in units if abs(seconds) >= 2 * entry[0]), (1, "s"))
    span = f"{int(abs(seconds) // length)} {unit}"
    return f"in {span}" if seconds > 0 else f"{span} ago"


def _table(columns: Sequence[str], rows: Sequence[Sequence[object]]) -> Iterator[str]:
    cells = [list(columns), *(["-" if cell is None else str(cell) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    while sum(widths) + 2 * (len(widths) - 1) > WIDTH:
        widths[widths.index(max(widths))] -= 1
    yield ""
    for row in cells:
        yield "  ".join(
            _shorten(cell, width).ljust(width) for cell, width in zip(row, widths, strict=True)
        ).rstrip()


def _shorten(text: str, width: int) -> str:
    """Shorten in the middle: pod names differ at the end, and node names often at the start."""
    head = (width - 2) // 2
    return text if len(text) <= width else f"{text[:head]}..{text[head + 2 - width :]}"


def _wrapped(text: str, *, first: str = "", indent: int = 0) -> list[str]:
    return textwrap.wrap(
        text, WIDTH, initial_indent=first, subsequent_indent=" " * indent, break_on_hyphens=False
    )


def _command_lines(command: str) -> Iterator[str]:
    """Wrap a command so that it can be copied and pasted."""
    line = "   "
    for word in re.findall(r"(?:'[^']*'|\S)+", command):
        if len(line) + len(word) + 3 > WIDTH and line.strip():
            yield f"{line} \\"
            line = "     "
        line += f" {word}"
    while len(line) > WIDTH and "'{" in line and " " in line[8:WIDTH]:
        # Inside quotes, JSON may have a line break wherever it has a space.
        head, _, rest = line[: WIDTH + 1].rpartition(" ")
        yield head
        line = f"      {rest}{line[WIDTH + 1 :]}"
    yield line
