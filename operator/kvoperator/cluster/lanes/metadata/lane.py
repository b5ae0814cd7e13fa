"""Reads the cluster's pods and claims from the cache, and patches their metadata."""

from collections.abc import Sequence
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.clients.events import Event
from kvoperator.clients.kube import CLAIMS, PODS, STATEFUL_SETS, KubeReader, resource_of, stem_of
from kvoperator.cluster.lanes.metadata.plan import Relabel, answer_changes, common_changes, revision_changes
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.plan.changes import Change, Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.manifests import archiver, follower
from kvoperator.model import names, readers
from kvoperator.model.backup import archiver_name
from kvoperator.model.follow import follower_name

__all__ = ["LANE"]


async def _propose(context: Context, kube: KubeReader) -> Proposal[Relabel]:
    spec, name, namespace = context.spec, context.observed.name, context.observed.namespace
    outdated = {pod.name for pod in context.observed.pods if context.is_outdated(pod)}
    changes: list[Change[Relabel]] = []
    for stem, selector, template in (
        (name, names.selector_labels(name), spec.pod),
        (readers.workload_name(name), readers.reader_selector(name), spec.pod),
        (archiver_name(name), archiver.selector_labels(name), spec.backup),
        (follower_name(name), follower.selector_labels(name), spec.follow),
    ):
        if template is not None:
            template_metadata = {"labels": template.labels, "annotations": template.annotations}
            pods = await kube.list(PODS, namespace, labels=selector, stem=stem)
            changes += common_changes(spec.common_metadata, pods, template_metadata)
            if pods and (workload := await kube.get(STATEFUL_SETS, namespace, stem)) is not None:
                changes += revision_changes(
                    workload, (pod for pod in pods if pod["metadata"]["name"] not in outdated)
                )
    labels = {**names.selector_labels(name), names.LABEL_CLUSTER_UID: context.observed.uid}
    claims = await kube.list(CLAIMS, namespace, labels=labels, stem=stem_of(names.claim_name(name, 0)))
    changes += common_changes(spec.common_metadata, claims, {})
    return Proposal(changes=(*answer_changes(context.observed.answers, claims), *changes))


async def _act(action: Relabel, context: Context, tools: Tools) -> Sequence[Event]:
    resource = resource_of({"kind": action.kind})
    patch = {"metadata": dict(action.patch)}
    await tools.cache.patch(resource, context.observed.namespace, action.name, patch, uid=action.uid)
    return []


LANE: Final[Lane[Relabel]] = Lane(propose=_propose, act=_act)
