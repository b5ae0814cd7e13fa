"""Reads the StatefulSet and pods of the readers, the members that never vote.

A cluster without readers costs no request to the API server.
"""

from dataclasses import replace
from typing import Any

from kvoperator.clients.kube import PODS, STATEFUL_SETS, KubeReader, has_labels
from kvoperator.clients.objects import pod_from
from kvoperator.model import names
from kvoperator.model.names import ANNOTATION_ADDED_AT, ANNOTATION_REFUSAL
from kvoperator.model.observed import ChildKind, Observed, ObservedReaders
from kvoperator.model.readers import (
    MAX_READERS,
    all_members_selector,
    reader_name,
    reader_selector,
    workload_name,
)
from kvoperator.model.status import from_timestamp

__all__ = ["observe_readers"]


async def observe_readers(
    kube: KubeReader, observed: Observed, wanted_replicas: int, now_s: float
) -> ObservedReaders:
    name, namespace = observed.name, observed.namespace
    is_expected = wanted_replicas > 0 or "readers" in observed.status.sections
    # Readers may exist although neither the spec nor the status mentions them, if the status was lost. The
    # headless Service selects readers until the last one is gone, so check its selector too.
    service: Any = observed.children.get(ChildKind.HEADLESS_SERVICE)
    if not is_expected and service and service["spec"].get("selector") == names.selector_labels(name):
        return ObservedReaders()
    stem = workload_name(name)
    selector = reader_selector(name) | all_members_selector(name)
    listed = await kube.list(PODS, namespace, labels=selector, stem=stem)
    if not (is_expected or listed):
        return ObservedReaders()
    workload = await kube.get(STATEFUL_SETS, namespace, stem)
    by_name = {obj["metadata"]["name"]: obj for obj in listed}
    unlabelled = set()
    foreign_pod = ""
    for ordinal in range(
        min(max(wanted_replicas, workload["spec"]["replicas"] if workload else 0), MAX_READERS)
    ):
        pod_name = reader_name(name, ordinal)
        # A StatefulSet orphans a pod that has lost its labels, and can't create another of that name.
        pod = None if pod_name in by_name else await kube.get(PODS, namespace, pod_name)
        # The pod `db-reader-0` can be a reader of the cluster `db`, or a voter of a cluster named
        # `db-reader`. Its subdomain, the headless Service, tells which.
        if pod is not None and pod["spec"].get("subdomain") == names.headless_name(name):
            by_name[pod_name] = pod
            if not has_labels(pod, selector):
                unlabelled.add(pod_name)
        elif pod is not None:
            foreign_pod = pod_name
    # The cache and the API server list in different orders, but both must lead to the same plan.
    pods = filter(None, (pod_from(stem, by_name[key]) for key in sorted(by_name)))
    pod_annotations = {
        pod_name: obj["metadata"].get("annotations") or {} for pod_name, obj in by_name.items()
    }
    return ObservedReaders(
        workload=workload,
        foreign_pod=foreign_pod,
        pods={reader.ordinal: replace(reader, is_selected=reader.name not in unlabelled) for reader in pods},
        refusals={
            pod_name: annotations.get(ANNOTATION_REFUSAL, "")
            for pod_name, annotations in pod_annotations.items()
        },
        added_s={
            pod_name: from_timestamp(annotations.get(ANNOTATION_ADDED_AT))
            for pod_name, annotations in pod_annotations.items()
        },
    )
