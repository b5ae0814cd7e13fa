"""What is wrong with a cluster, and what to do about it."""

from typing import Final, NamedTuple

from kvoperator.model.advice import Remedy
from kvoperator.model.conditions import ConditionType, Reason, Trait
from kvoperator.plugin.cluster import Cluster, condition_of
from kvoperator.plugin.commands import as_quoted, with_context
from kvoperator.plugin.kubectl import Json, at

__all__ = ["Problem", "problems_of"]

_REMEDIES: Final = {str(reason): reason.remedy for reason in Reason}
_INVERTED_TYPES: Final = frozenset(kind for kind in ConditionType if Trait.INVERTED in kind.traits)
_IGNORED_TYPES: Final = ("Progressing", "Hibernated")
_NORMAL_REASONS: Final = frozenset({"Hibernated", "Hibernating", "Promoted"})
_REDUNDANT_REASONS: Final = (Reason.SINGLE_ZONE, Reason.TOO_FEW_VOTERS)
"""Not listed as problems: the line "Survives" covers them, and other conditions explain missing voters."""
_WARNINGS_OF_READY: Final = (
    Reason.BACKUP_PENDING,
    Reason.NOT_CHECKED,
    Reason.OPEN,
    Reason.REPLACING_AUTHORITY,
)
"""Ready is True, and no other condition reports these as a problem."""


class Problem(NamedTuple):
    reason: str
    message: str
    advice: str = ""
    """The plugin's own."""
    remedies: tuple[dict[str, str], ...] = ()
    """From `status.advice`: each has a purpose and a command."""


def problems_of(cluster: Cluster, users: list[Json], snapshots: list[Json]) -> list[Problem]:
    problems = []
    if not cluster.is_observed:
        advice = "If this lasts, check that the operator runs, and that it watches this namespace."
        problems.append(Problem("NotObserved", "the operator has not seen the present spec yet", advice))
    # Ready comes first, because it has the most exact reason. Others often repeat its message.
    conditions = sorted(
        cluster.status("conditions") or (), key=lambda condition: condition["type"] != "Ready"
    )
    for condition in filter(_is_bad, conditions):
        reason = condition.get("reason", "")
        message, remedies = _split(cluster, condition.get("message", ""))
        problem = Problem(reason, message, "" if remedies else _remedy(cluster, reason), remedies)
        if reason == "Bootstrapping" and any(message.endswith(other.message) for other in problems):
            continue  # it only adds that the cluster is being created
        if not any(message in other.message or reason == other.reason for other in problems):
            problems.append(problem)
        elif repeated := [other for other in problems if reason == other.reason and other.message in message]:
            shorter = repeated[0]
            problems[problems.index(shorter)] = problem if remedies else shorter._replace(message=message)
    for user in users:
        ready = condition_of(user, "Ready")
        if ready.get("status") == "False" and cluster.holds("Available"):
            problems.append(
                Problem(ready.get("reason", ""), f"KVUser {user['metadata']['name']}: {ready.get('message')}")
            )
    if snapshots and at(snapshots[-1], "status", "phase") == "Failed":
        message = f"KVSnapshot {snapshots[-1]['metadata']['name']}: {at(snapshots[-1], 'status', 'message')}"
        problems.append(Problem("SnapshotFailed", message))
    return [problem._replace(message=as_quoted(problem.message)) for problem in problems]


def _split(cluster: Cluster, message: str) -> tuple[str, tuple[dict[str, str], ...]]:
    """The message without the remedies of `status.advice`, and those remedies."""
    remedies = []
    advice = cluster.status("advice") or {}
    for fields in (*advice.get("remedies", ()), *advice.get("otherRemedies", ())):
        remedy = Remedy(fields["purpose"], fields["command"])
        if str(remedy) in message:
            message = message.replace(f". {remedy}", "").replace(str(remedy), "")
            command = with_context(remedy.plugin_command or remedy.command)
            remedies.append({"purpose": remedy.purpose, "command": command})
    return message, tuple(remedies)


def _remedy(cluster: Cluster, reason: str) -> str:
    remedy = _REMEDIES.get(reason, "")
    return remedy.replace("NAMESPACE", cluster.namespace).replace("NAME", cluster.name)


def _is_bad(condition: Json) -> bool:
    kind = condition["type"]
    status = condition.get("status")
    if kind in _IGNORED_TYPES or condition.get("reason") in (*_NORMAL_REASONS, *_REDUNDANT_REASONS):
        return False
    if kind == "Ready" and condition.get("reason") in _WARNINGS_OF_READY:
        return True
    if kind in _INVERTED_TYPES:
        return status == "True"
    return status == "False" or (status == "Unknown" and kind in ("Ready", "Available"))
