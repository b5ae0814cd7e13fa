"""Whether an operator still keeps a cluster's status up to date."""

import time
from typing import Final

from kvoperator.model.risk import STALE_S
from kvoperator.model.status import from_timestamp
from kvoperator.plugin.advice import Problem
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.kubectl import at

__all__ = ["operator_runs", "why_outdated"]

_LEASE_S: Final = 15.0
_RENEWAL_S: Final = 3.0
"""Long enough to see the Lease change: operators renew it, or acquire a released one, every 2 s."""


def operator_runs(cluster: Cluster) -> bool | None:
    """Whether an operator holds the Lease that the status names. None if it names none yet."""
    namespace, _, name = (cluster.status("operatorLease") or "").partition("/")
    if not name:
        return None
    kubectl = cluster.kubectl.in_namespace(namespace)

    def renewed_s() -> float:
        spec = at(kubectl.find("leases.v1.coordination.k8s.io", name), "spec")
        return from_timestamp(at(spec, "renewTime")) if at(spec, "holderIdentity") else 0.0

    if abs((first_s := renewed_s()) - time.time()) < _LEASE_S:
        return True
    # The Lease looks expired, but the local clock may be wrong. Wait and see whether renewTime changes, which
    # doesn't depend on this clock.
    time.sleep(_RENEWAL_S)
    return renewed_s() not in (0.0, first_s)


def why_outdated(cluster: Cluster, *, has_operator: bool | None) -> Problem | None:
    checked, lease = cluster.status("checkTime"), cluster.status("operatorLease")
    if has_operator is False:
        message = f"no operator holds the Lease {lease}, so nothing repairs the cluster or updates its status"
        advice = f"Start the operator. To see its pods: kubectl get pods -n {lease.partition('/')[0]}"
        return Problem("OperatorMissing", message, advice)
    if checked and time.time() - from_timestamp(checked) > STALE_S:
        advice = "Check that the operator runs and watches this namespace, its log, and your clock."
        return Problem("StatusOutdated", f"the operator last checked the cluster at {checked}", advice)
    return None
