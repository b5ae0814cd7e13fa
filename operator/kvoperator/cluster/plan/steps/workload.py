"""Applying the StatefulSet, once the objects that its pods need are there."""

from collections.abc import Iterator

from kvoperator.cluster.plan.decision import Context, Decision, act, wait
from kvoperator.cluster.plan.facts.network import wanted_policy
from kvoperator.manifests.metadata import Manifest, drift, with_applied_hash
from kvoperator.model.actions import ApplyChild, ScaleWorkload
from kvoperator.model.observed import ChildKind, Observed

__all__ = ["apply_workload", "correction", "scale_to", "with_replicas"]


def apply_workload(context: Context) -> Decision | None:
    observed = context.observed
    for kind in _needed_by_pods(context):
        if kind not in observed.children:
            return wait(f"applying {kind}: missing")  # `lanes.children` creates it
    tls = context.spec.tls
    is_issued_by_operator = tls is None or (tls.managed is not None and tls.managed.issuer is None)
    if observed.workload is None and not observed.pods and is_issued_by_operator and observed.tls.missing:
        # The operator is about to create this Secret. A pod created before then would fail to mount it, and
        # the kubelet's retry backoff would delay the start.
        return wait(f"waiting for the certificate in Secret {min(observed.tls.missing)}")
    if observed.workload is not None and observed.workload.is_terminating:
        return wait("the StatefulSet is being deleted")
    action = correction(ChildKind.STATEFUL_SET, context.wanted_workload, observed)
    if action is None or context.is_backing_off(action):
        return None
    return act(action, f"applying {action.kind}: {action.why}")


def _needed_by_pods(context: Context) -> Iterator[ChildKind]:
    # Without the ServiceAccount, Kubernetes creates no pod, so a restarted member would not come back.
    yield ChildKind.SERVICE_ACCOUNT
    # The headless Service provides the members' DNS names, and the IP families for the pod template.
    yield ChildKind.HEADLESS_SERVICE
    # The first pods must not start with an open peer port.
    observed = context.observed
    if observed.workload is None and not observed.pods and wanted_policy(context.spec, observed) is not None:
        yield ChildKind.NETWORK_POLICY


def correction(kind: ChildKind, manifest: Manifest, observed: Observed) -> ApplyChild | None:
    """The action that makes an object match its manifest, or None if it does."""
    live = observed.children.get(kind)
    if live is None:
        return ApplyChild(kind=kind, manifest=manifest, why="missing")
    difference = drift(manifest, live)
    if difference is None:
        return None
    version = live["metadata"].get("resourceVersion")
    return ApplyChild(kind=kind, manifest=manifest, why=f"differs at {difference}", resource_version=version)


def with_replicas(workload: Manifest, replicas: int) -> Manifest:
    return with_applied_hash({**workload, "spec": {**workload["spec"], "replicas": replicas}})


def scale_to(context: Context, replicas: int, why: str) -> ScaleWorkload:
    workload = context.observed.workload
    assert workload is not None
    return ScaleWorkload(
        manifest=with_replicas(context.wanted_workload, replicas),
        resource_version=workload.resource_version,
        before=workload.replicas,
        replicas=replicas,
        why=why,
    )
