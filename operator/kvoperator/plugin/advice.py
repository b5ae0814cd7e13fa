"""What is wrong with a cluster, and what to do about it."""

import re
import shlex
from typing import Final, NamedTuple

import click

from kvoperator.model.conditions import ConditionType, Reason, Trait
from kvoperator.model.messages import for_plugin, has_command
from kvoperator.plugin.cluster import Cluster, condition_of
from kvoperator.plugin.kubectl import Json, at

__all__ = ["KUBE_OPTIONS_KEY", "Problem", "problems_of", "with_context"]

KUBE_OPTIONS_KEY: Final = f"{__name__}.options"
"""The key in click's ``meta`` of the user's --context and --kubeconfig."""
_BEFORE_OPTIONS: Final = re.compile(
    r"\bkubectl(?: kv(?= \w)|(?= (?:annotate|delete|describe|edit|get|logs|patch|scale) \w))"
)

_REMEDIES: Final = {str(reason): reason.remedy for reason in Reason}
_INVERTED_TYPES: Final = frozenset(kind for kind in ConditionType if Trait.INVERTED in kind.traits)
_IGNORED_TYPES: Final = ("Progressing", "Hibernated")
_NORMAL_REASONS: Final = frozenset({"Hibernated", "Hibernating", "Promoted"})
_REDUNDANT_REASONS: Final = (Reason.SINGLE_ZONE, Reason.TOO_FEW_VOTERS)
"""Not listed as problems: the line "Survives" covers them, and other conditions explain missing voters."""


class Problem(NamedTuple):
    reason: str
    message: str
    advice: str = ""


def with_context(message: str) -> str:
    """Add the user's --context and --kubeconfig to the commands in a message.

    Without them, a command could hit an object of the same name in another Kubernetes cluster.
    """
    ctx = click.get_current_context(silent=True)
    kube_options = ctx.meta.get(KUBE_OPTIONS_KEY, {}) if ctx else {}
    options = "".join(f" {name} {shlex.quote(value)}" for name, value in kube_options.items())
    return _BEFORE_OPTIONS.sub(lambda match: match[0] + options, message)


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
        reason, message = condition.get("reason", ""), for_plugin(condition.get("message", ""))
        if reason == "Bootstrapping" and any(message.endswith(other.message) for other in problems):
            continue  # it only adds that the cluster is being created
        if not any(message in other.message or reason == other.reason for other in problems):
            problems.append(
                Problem(reason, message, "" if has_command(message) else _remedy(cluster, reason))
            )
        elif repeated := [other for other in problems if reason == other.reason and other.message in message]:
            longer = repeated[0]._replace(
                message=message, advice="" if has_command(message) else repeated[0].advice
            )
            problems[problems.index(repeated[0])] = longer
    for user in users:
        ready = condition_of(user, "Ready")
        if ready.get("status") == "False" and cluster.holds("Available"):
            problems.append(
                Problem(ready.get("reason", ""), f"KVUser {user['metadata']['name']}: {ready.get('message')}")
            )
    if snapshots and at(snapshots[-1], "status", "phase") == "Failed":
        message = f"KVSnapshot {snapshots[-1]['metadata']['name']}: {at(snapshots[-1], 'status', 'message')}"
        problems.append(Problem("SnapshotFailed", message))
    return problems


def _remedy(cluster: Cluster, reason: str) -> str:
    remedy = _REMEDIES.get(reason, "")
    return remedy.replace("NAMESPACE", cluster.namespace).replace("NAME", cluster.name)


def _is_bad(condition: Json) -> bool:
    kind = condition["type"]
    status = condition.get("status")
    if kind in _IGNORED_TYPES or condition.get("reason") in (*_NORMAL_REASONS, *_REDUNDANT_REASONS):
        return False
    if kind == "Ready" and condition.get("reason") in (Reason.BACKUP_PENDING, Reason.NOT_CHECKED):
        return True
    if kind in _INVERTED_TYPES:
        return status == "True"
    return status == "False" or (status == "Unknown" and kind in ("Ready", "Available"))
