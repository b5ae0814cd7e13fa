"""Registers the kind KVSnapshot and its reconciler with the runtime."""

from typing import Final

from kvoperator.base.kind import Kind, Tools
from kvoperator.clients.kube import SNAPSHOTS
from kvoperator.model.names import LABEL_SNAPSHOT
from kvoperator.snapshot.reconcile import SnapshotReconciler

__all__ = ["KIND"]


def _make_reconciler(tools: Tools) -> SnapshotReconciler:
    return SnapshotReconciler(
        cache=tools.cache,
        kube=tools.kube,
        events=tools.events,
        guard=tools.guard,
        default_images=tools.default_images,
        consent=lambda: tools.consent,
        metrics=tools.metrics,
        clock=tools.clock,
    )


KIND: Final = Kind(resource=SNAPSHOTS, make_reconciler=_make_reconciler, label=LABEL_SNAPSHOT)
