"""Keeps clients away from data that may have users whose KVUsers were deleted while no member ran.

The lane `users` sets its condition, and the lane `children` closes the client Service accordingly.

Pods have their own addresses too. So after each stop, the pod template names a new role, and members refuse
the KVUsers' accounts until the lane `users` has added it. The role stays, for members that merely restart.
"""

from kvoperator.manifests.metadata import short_hash
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.follow import is_following
from kvoperator.model.names import LABEL_SERVING
from kvoperator.model.observed import ChildKind, Observed
from kvoperator.model.reading import Reader
from kvoperator.model.serving import CLOSED
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.users import AWAITED_ROLE_PREFIX

__all__ = ["awaited_roles", "awaits_users", "is_service_closed", "is_stopped", "role_to_await"]


def awaits_users(observed: Observed) -> bool:
    return observed.status.reason(ConditionType.USERS_MATCH) in (Reason.PENDING, Reason.SERVICE_CLOSED)


def is_service_closed(observed: Observed) -> bool:
    service = Reader(observed.children.get(ChildKind.CLIENT_SERVICE, {}), "")
    return service.section("spec").section("selector").value(LABEL_SERVING) == CLOSED


def is_stopped(observed: Observed) -> bool:
    if observed.workload is not None:
        return observed.workload.replicas == 0
    return all(pod.is_terminating for pod in observed.pods)


def role_to_await(spec: ClusterSpec, observed: Observed) -> str:
    """The role for the pod template, or "". It doesn't change while the cluster runs."""
    workload, status = observed.workload, observed.status
    if is_following(spec.follow, status):
        return ""
    if not (is_stopped(observed) or spec.is_hibernated):
        return workload.awaited_role if workload is not None else max(awaited_roles(observed), default="")
    may_have_data = observed.claims or spec.restore or (spec.backup and spec.backup.has_auto_restore)
    if not (may_have_data and (spec.auth_secret or spec.has_tls)):
        return ""
    # Hibernation changes the generation. Between other stops, the cluster has become available.
    since = [
        condition.last_transition
        for condition in status.conditions
        if condition.type == ConditionType.AVAILABLE
    ]
    return AWAITED_ROLE_PREFIX + short_hash([observed.uid, observed.generation, since])


def awaited_roles(observed: Observed) -> set[str]:
    """The roles that members need now, or after a restart."""
    roles = {pod.awaited_role for pod in (*observed.pods, *observed.readers.pods.values())}
    if observed.workload is not None and not is_stopped(observed):
        roles.add(observed.workload.awaited_role)
    return roles - {""}
