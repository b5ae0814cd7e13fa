"""Reads the state of a KVUser's quotas from the KVCluster's status, and from the last listing of rules.

`cluster.lanes.quotas` sets all quotas in one place, because their rules can conflict.
"""

from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.clients.kube import Manifest
from kvoperator.model.conditions import Reason
from kvoperator.model.quotas import read_user_quotas
from kvoperator.user.cluster import UserCluster

__all__ = ["is_rule_set", "quota_problem", "shown_usage"]

_REASONS: Final = {
    Reason.PENDING: Reason.QUOTA_PENDING,
    Reason.QUOTA_NOT_SET: Reason.QUOTA_NOT_SET,
    Reason.PREFIX_FULL: Reason.PREFIX_FULL,
}
_STEP_PERCENT: Final = 10
_SLACK_PERCENT: Final = 7.5
"""The shown usage stays while it is this close. Usage that hovers between two steps then causes no writes."""


def is_rule_set(tools: Tools, cluster: UserCluster, prefix: str | None) -> bool:
    check = tools.known_quotas.get(cluster.key)
    return check is not None and prefix in check.stored.rules


def shown_usage(tools: Tools, user: Manifest, cluster: UserCluster, granted: str | None) -> str | None:
    """`status.quotaUsed`: the fullest of the quotas for the ``granted`` prefix and in the KVUser's spec."""
    shown: str | None = (user.get("status") or {}).get("quotaUsed")
    check = tools.known_quotas.get(cluster.key)
    if check is None or not check.time_s:
        return shown
    prefixes = [granted] if granted else []
    if user["spec"].get("quotas"):
        asked = read_user_quotas(user, granted or "")
        prefixes += (rule.prefix for rule in asked.rules if asked.may_limit(rule))
    ratios = [check.stored.used[prefix] for prefix in prefixes if prefix in check.stored.used]
    if not ratios:
        return None
    percent = 100 * max(ratios)
    if shown and shown[:-1].isdecimal() and abs(percent - int(shown[:-1])) < _SLACK_PERCENT:
        return shown
    return f"{round(percent / _STEP_PERCENT) * _STEP_PERCENT}%"


def quota_problem(user: Manifest, cluster: UserCluster) -> tuple[Reason, str] | None:
    entry = cluster.user_quotas.get(user["metadata"]["uid"])
    if entry is not None and entry["generation"] == user["metadata"].get("generation", 0):
        return (_REASONS[entry["reason"]], entry["message"]) if entry["reason"] in _REASONS else None
    if not user["spec"].get("quotas"):
        return None
    if cluster.omits_user_quotas:
        message = (
            f"KVCluster {cluster.name} has no room to report on so many KVUsers with quotas. Delete some"
        )
        return Reason.QUOTA_PENDING, message
    return Reason.QUOTA_PENDING, f"KVCluster {cluster.name} has not set the quotas yet"
