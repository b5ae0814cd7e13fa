"""The mode of a cluster. It is stored nowhere: each pass computes it once, from the spec and observations.

`modes.table` says what runs in each mode, and operator/README.md draws the transitions. A pause is not a
mode: the cluster keeps its mode, and nothing acts.
"""

from enum import StrEnum

from kvoperator.cluster.plan.facts.faults import holds_deleted_volume
from kvoperator.cluster.plan.facts.origin import is_copy
from kvoperator.cluster.plan.facts.past import initial_state
from kvoperator.cluster.plan.facts.view import ClusterView
from kvoperator.manifests.workload import STATE_NEW
from kvoperator.model.observed import Observed
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.status import OperationType

__all__ = ["Mode", "mode_of", "pod_to_keep"]


class Mode(StrEnum):
    """If several apply, the first one wins. For example, hibernation waits for a restore to end."""

    COPY = "Copy"
    RESTORING = "Restoring"
    HIBERNATED = "Hibernated"
    RECOVERING = "Recovering"
    FOUNDING = "Founding"
    SERVING = "Serving"


def mode_of(spec: ClusterSpec, observed: Observed, view: ClusterView) -> Mode:
    operation = observed.status.operation
    if is_copy(observed):
        return Mode.COPY
    if observed.active_restore is not None:
        return Mode.RESTORING
    if spec.is_hibernated and not pod_to_keep(observed, view):
        return Mode.HIBERNATED
    if operation is not None and operation.type is OperationType.RECOVER:
        return Mode.RECOVERING
    return Mode.FOUNDING if initial_state(observed) == STATE_NEW else Mode.SERVING


def pod_to_keep(observed: Observed, view: ClusterView) -> str:
    """The name of a pod whose claim is terminating, or "".

    Stopping the pod would delete the volume, so its member must be replaced before hibernation.
    """
    staying = (pod for pod in observed.pods if not pod.is_terminating)
    return next((pod.name for pod in staying if holds_deleted_volume(observed, view, pod)), "")
