"""Registers the kind KVCluster with the runtime: its reconciler, and what it watches."""

from typing import Final

from kvoperator.base.kind import Kind
from kvoperator.base.tenants import homes_of
from kvoperator.clients.kube import CLUSTERS, NETWORK_POLICIES, USERS
from kvoperator.cluster.lanes.table import all_lanes
from kvoperator.cluster.reconcile import ClusterReconciler
from kvoperator.model.names import LABEL_CLUSTER

__all__ = ["KIND"]

KIND: Final = Kind(
    resource=CLUSTERS,
    make_reconciler=ClusterReconciler,
    label=LABEL_CLUSTER,
    watched={resource: labels for lane in all_lanes().values() for resource, labels in lane.watched.items()},
    # A new NetworkPolicy may require deleting the cluster's own, which would override it. A change to a
    # KVUser may require deleting its account.
    shared=(NETWORK_POLICIES, USERS),
    other_namespaces=homes_of,
    spread_s=0.5,
)
