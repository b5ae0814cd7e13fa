"""Registers the kind KVUser with the runtime: its reconciler, and what it watches."""

from typing import Final

from kvoperator.base.kind import Kind
from kvoperator.clients.kube import CLUSTERS, SERVICES, USERS
from kvoperator.model.names import LABEL_USER
from kvoperator.user.reconcile import UserReconciler

__all__ = ["KIND"]

KIND: Final = Kind(
    resource=USERS,
    make_reconciler=UserReconciler,
    label=LABEL_USER,
    shared=(CLUSTERS, SERVICES),
    spread_s=0.5,
)
