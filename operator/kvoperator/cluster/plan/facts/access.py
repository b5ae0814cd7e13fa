"""Keeps clients out after all members were stopped, until the accounts of deleted KVUsers are removed.

`lanes.users` sets the condition UsersMatch, and `lanes.children` closes the client Service accordingly.

Clients can also connect to pods directly. So after each such stop, the pod template names a new auth role,
the awaited role. Members refuse the KVUsers' accounts until `lanes.users` has created that role. The role
then stays, so a member that merely restarts doesn't wait.
"""

from kvoperator.manifests.metadata import short_hash
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.follow import is_following
from kvoperator.model.names import LABEL_SERVING
from kvoperator.model.observed import ChildKind, Observed
from kvoperator.model.reading import Reader
from kvoperator.model.serving import CLOSED
from kvoperator.model.spec import EffectiveSpec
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


def role_to_await(spec: EffectiveSpec, observed: Observed) -> str:
    """The role for the pod template, or "". It doesn't change while the cluster runs."""
    workload, status = observed.workload, observed.status
    if is_following(spec.follow, status):
        return ""
    if not (is_stopped(observed) or spec.is_hibernated):
        return workload.awaited_role if workload is not None else max(awaited_roles(observed), default="")
    may_have_data = observed.claims or spec.restore or (spec.backup and spec.backup.has_auto_restore)
    if not (may_have_data and (spec.auth_secret or spec.has_tls)):
        return ""
    # Each stop needs a new role name, because the role from the previous stop still exists and would let
    # clients in at once. So hash values that differ between stops: hibernation changes the generation, and
    # any other stop changes the transition time of the condition Available.
    transition_times = [
        condition.last_transition
        for condition in status.conditions
        if condition.type == ConditionType.AVAILABLE
    ]
    return AWAITED_ROLE_PREFIX + short_hash([observed.uid, observed.generation, transition_times])


def awaited_roles(observed: Observed) -> set[str]:
    """The roles that members need now, or after a restart."""
    roles = {pod.awaited_role for pod in (*observed.pods, *observed.readers.pods.values())}
    if observed.workload is not None and not is_stopped(observed):
        roles.add(observed.workload.awaited_role)
    return roles - {""}
