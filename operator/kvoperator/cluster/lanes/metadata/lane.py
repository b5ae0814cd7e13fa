"""Reads the cluster's pods and claims from the cache, and patches their metadata."""

from collections.abc import Sequence
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.clients.events import Event
from kvoperator.clients.kube import CLAIMS, PODS, KubeReader, Manifest, resource_of, stem_of
from kvoperator.cluster.lanes.metadata.plan import Relabel, plan_metadata
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.manifests import archiver, follower
from kvoperator.model import names, readers
from kvoperator.model.backup import archiver_name
from kvoperator.model.follow import follower_name

__all__ = ["LANE"]


async def _propose(context: Context, kube: KubeReader) -> Proposal[Relabel]:
    spec, name, namespace = context.spec, context.observed.name, context.observed.namespace
    objects: list[tuple[Manifest, Manifest]] = []
    for stem, selector, template in (
        (name, names.selector_labels(name), spec.pod),
        (readers.workload_name(name), readers.reader_selector(name), spec.pod),
        (archiver_name(name), archiver.selector_labels(name), spec.backup),
        (follower_name(name), follower.selector_labels(name), spec.follow),
    ):
        if template is not None:
            template_metadata = {"labels": template.labels, "annotations": template.annotations}
            objects += (
                (pod, template_metadata)
                for pod in await kube.list(PODS, namespace, labels=selector, stem=stem)
            )
    labels = {**names.selector_labels(name), names.LABEL_CLUSTER_UID: context.observed.uid}
    claims = await kube.list(CLAIMS, namespace, labels=labels, stem=stem_of(names.claim_name(name, 0)))
    return plan_metadata(spec.common_metadata, [*objects, *((claim, {}) for claim in claims)])


async def _act(action: Relabel, context: Context, tools: Tools) -> Sequence[Event]:
    resource = resource_of({"kind": action.kind})
    patch = {"metadata": dict(action.patch)}
    await tools.cache.patch(resource, context.observed.namespace, action.name, patch, uid=action.uid)
    return []


LANE: Final[Lane[Relabel]] = Lane(propose=_propose, act=_act)
