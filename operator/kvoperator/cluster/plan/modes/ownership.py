"""Checks that the cluster owns the objects and volumes with its names, and adopts former volumes.

All other work on the cluster waits until it owns them.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from kvoperator.cluster.plan.decision import Context, Decision, act, wait
from kvoperator.cluster.plan.facts.beginning import finding_of, former_volumes, volume_survey
from kvoperator.cluster.plan.facts.claims import Home, classify
from kvoperator.cluster.plan.facts.network import is_name_taken, wanted_policy
from kvoperator.cluster.plan.facts.past import former_id
from kvoperator.cluster.plan.modes.surveying import run_survey
from kvoperator.cluster.plan.remedies import by_annotating, by_deleting, by_patch, fresh_start
from kvoperator.manifests.metadata import is_owned_by, owning_cluster
from kvoperator.model import names
from kvoperator.model.actions import ConsumeAnnotation, DeleteObject, PatchClaim
from kvoperator.model.advice import Advice, Outcome, Remedy
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import ChildKind, Observed, ObservedClaim, hex_id
from kvoperator.model.standbys import not_ignored
from kvoperator.model.status import parse_id

__all__ = [
    "adopt_volumes",
    "check_volumes",
    "refuse_foreign_objects",
    "replace_restored_workload",
    "wait_for_leftovers",
]


def _former_cluster(claim: ObservedClaim) -> str | None:
    """The ID of the cluster that used the volume before, else the uid of its KVCluster."""
    return hex_id(claim.cluster_id) if claim.cluster_id is not None else claim.cluster_uid


def _belongs_to(claim: ObservedClaim, former_cluster: str) -> bool:
    """Whether the volume belongs to the former cluster that the user named.

    A claim that names no cluster counts as belonging to it. If it holds other data, its member refuses to
    start.
    """
    if claim.cluster_id is None and (claim.cluster_uid is None or parse_id(former_cluster) is not None):
        return True
    return _former_cluster(claim) == former_cluster


def wait_for_leftovers(context: Context) -> Decision | None:
    """Take nothing from a deleted namesake's objects, and answer no request, until they are gone."""
    if not (leftovers := context.observed.leftovers):
        return None
    objects = ", ".join(dict.fromkeys(leftovers))
    message = f"waiting for Kubernetes to delete what an earlier KVCluster of this name has left: {objects}"
    if context.now_s - context.observed.created_s < context.spec.progress_deadline_s:
        return wait(message, reason=Reason.BOOTSTRAPPING)
    objects = " ".join(name.lower().replace(" ", "/") for name in dict.fromkeys(leftovers))
    remedy = by_deleting(context.observed, "Check their finalizers, or delete them yourself", objects)
    return wait(message, remedy, reason=Reason.NAME_TAKEN)


def adopt_volumes(context: Context) -> Decision | None:
    """Before a cluster is bootstrapped, adopt the volumes of the former cluster that the user named."""
    observed = context.observed
    former_cluster = observed.requests.get(names.ANNOTATION_ADOPT_VOLUMES)
    if former_cluster is None:
        return _adopt_restored_volumes(observed) or _adopt_former_volumes(context)
    is_new = observed.workload is None
    if is_new:
        adopting = _adopt_next(observed, former_cluster)
        if adopting is not None:
            return adopting
    refusal = ""
    if not is_new:
        refusal = "this cluster has data of its own"
    elif not context.own_claims:
        refusal = "there is no volume of that cluster"
    name = names.ANNOTATION_ADOPT_VOLUMES
    consume = ConsumeAnnotation(
        name=name, value=former_cluster, refusal=refusal and f"{name}={former_cluster} is refused: {refusal}"
    )
    return act(consume, consume.refusal or f"took over the volumes of {former_cluster}")


def _adopt_restored_volumes(observed: Observed) -> Decision | None:
    """Adopt the volumes that were restored with this KVCluster from a backup. Some may appear late."""
    identity = former_id(observed)
    # Volumes that are being deleted belong to a cluster that was deleted with its data.
    if identity is None or any(claim.is_terminating for claim in observed.claims):
        return None
    if observed.workload is None:
        return _adopt_next(observed, identity)
    late_claims = [
        claim for claim in observed.claims if claim.cluster_uid and claim.cluster_id == parse_id(identity)
    ]
    return _adopt_next(replace(observed, claims=tuple(late_claims)), identity)


def _adopt_former_volumes(context: Context) -> Decision | None:
    """Take the volumes that this KVCluster had before it was deleted, unless another cluster has gone on."""
    spec, observed = context.spec, context.observed
    if (former_cluster := former_volumes(spec, observed)) is None:
        return None
    if (survey := volume_survey(spec, observed, former_cluster)) is not None:
        if (finding := finding_of(survey, observed)) is None:
            decision = run_survey(context, survey)
            if not decision.reason.severity.is_problem:
                return decision
            return _foreign_volumes(context, f". Nobody knows if it has newer backups: {decision.message}")
        if newer := [*finding.others, *not_ignored(finding.standbys, observed.ignored_standbys)]:
            return _foreign_volumes(context, f". Since then, {', '.join(newer)} may have taken its place")
    return _adopt_next(observed, former_cluster)


def _adopt_next(observed: Observed, former_cluster: str) -> Decision | None:
    for claim in observed.claims:
        if not classify(claim, observed).is_own and _belongs_to(claim, former_cluster):
            action = PatchClaim(
                name=claim.name,
                uid=claim.uid,
                labels={**names.selector_labels(observed.name), names.LABEL_CLUSTER_UID: observed.uid},
                annotations={},
                adopted_from=former_cluster,
            )
            return act(action, f"taking over PVC {claim.name}")
    return None


def _has_lost_owner(live: Mapping[str, Any], cluster: str) -> bool:
    """Whether the operator made this object for a cluster of this name, and a restore dropped its owner."""
    metadata = live.get("metadata") or {}
    labels = metadata.get("labels") or {}
    made_by_us = names.common_labels(cluster, "member").items() <= labels.items()
    return made_by_us and not metadata.get("ownerReferences")


def replace_restored_workload(context: Context) -> Decision | None:
    """Delete a StatefulSet that was restored from a backup, but not its pods.

    Its claim template names the former KVCluster and can't be changed.
    """
    observed = context.observed
    live = observed.children.get(ChildKind.STATEFUL_SET)
    workload = observed.workload
    if live is None or workload is None or workload.is_owned or not _has_lost_owner(live, observed.name):
        return None
    action = DeleteObject(kind="StatefulSet", name=observed.name, uid=workload.uid, keeps_dependents=True)
    return act(action, "replacing the restored StatefulSet")


def refuse_foreign_objects(context: Context) -> Decision | None:
    """Wait if an object with one of the cluster's names has another owner."""
    observed = context.observed
    for kind, live in sorted(observed.children.items()):
        is_user_policy = kind is ChildKind.NETWORK_POLICY and is_name_taken(observed)
        if is_user_policy and wanted_policy(context.spec, observed) is None:
            continue
        if not is_owned_by(live, observed.uid) and not _has_lost_owner(live, observed.name):
            what = "Service" if kind.endswith("Service") else kind
            name = live["metadata"]["name"]
            if (other := owning_cluster(live)) not in (None, observed.name):
                problem = f"{what} {name} belongs to KVCluster {other}. Give this cluster another name"
                return wait(problem, reason=Reason.NAME_TAKEN)
            problem = (
                f"{what} {name} exists, and this KVCluster doesn't own it. Give the cluster another name"
            )
            lost = "its pods and volumes" if kind is ChildKind.STATEFUL_SET else "that object"
            remedy = by_deleting(observed, f"Or, if nothing needs {lost}", f"{what.lower()}/{name}")
            return wait(problem, remedy, reason=Reason.NAME_TAKEN)
    return None


def check_volumes(context: Context) -> Decision | None:
    """Create no StatefulSet while the volumes belong to a former cluster, or are missing."""
    observed, backup = context.observed, context.spec.backup
    if observed.workload is not None:
        return None
    if context.own_claims != observed.claims:
        return _foreign_volumes(context)
    is_lost = not observed.claims and observed.status.cluster_id is None and former_id(observed)
    if not is_lost or (backup and backup.has_auto_restore):
        return None
    # Perhaps a backup is still being restored. A new cluster would create empty volumes with the same names.
    purpose, outcome = fresh_start(context.spec)
    forget = (
        f"kubectl annotate kvcluster {observed.name} {names.ANNOTATION_IDENTITY}- -n {observed.namespace}"
    )
    problem = "this cluster had data, but its volumes are missing. Restore them"
    return wait(problem, Remedy(purpose, forget, outcome), reason=Reason.VOLUMES_MISSING)


def _foreign_volumes(context: Context, doubt: str = "") -> Decision:
    observed = context.observed
    foreign = [claim for claim in observed.claims if not context.volume(claim).is_own]
    claims_with_id_first = sorted(foreign, key=lambda claim: claim.cluster_id is None)
    former_cluster = next(
        (cluster for claim in claims_with_id_first if (cluster := _former_cluster(claim))), "unknown"
    )
    leftover_claims = [claim for claim in foreign if _belongs_to(claim, former_cluster)]
    claims = " ".join(claim.name for claim in leftover_claims)
    # An unbound claim may still get data, for example from a backup that is being restored.
    is_unbound = all(claim.phase == "Pending" and claim.cluster_id is None for claim in leftover_claims)
    what = f"PVCs that are not bound to a volume: {claims}" if is_unbound else f"data in {claims}"
    # Without a recorded home (their namespace and cluster), these claims may be copies.
    may_be_copied = not is_unbound and all(
        context.volume(claim).home is Home.UNKNOWN for claim in leftover_claims
    )
    request = f"{names.ANNOTATION_DETACH_FROM}={names.pod_name(observed.name, leftover_claims[0].ordinal)}"
    # The warning goes before the commands: people run the first one that they see, and a long message is cut
    # off.
    warning = (
        ". If the volumes were copied from another namespace, adopt-volumes could disturb the original, so "
        f"use the annotation {request} instead"
    )
    adopt = by_annotating(
        observed, "To continue with that cluster", names.ANNOTATION_ADOPT_VOLUMES, former_cluster
    )
    problem = f"an earlier cluster of this name has left {what}{warning if may_be_copied else doubt}"
    # What looks like a successor may be a drill's copy, so don't offer to delete the real data for it.
    others = () if doubt else _fresh_start_remedies(context, claims)
    decision = wait(problem, adopt, *others, reason=Reason.FOREIGN_VOLUME)
    return replace(decision, advice=Advice(adoptVolumes=former_cluster, mayBeCopied=may_be_copied))


def _fresh_start_remedies(context: Context, claims: str) -> Iterator[Remedy]:
    purpose, outcome = fresh_start(context.spec)
    yield (deletion := by_deleting(context.observed, purpose, f"pvc {claims}", outcome))
    if context.spec.backup and context.spec.backup.has_auto_restore:
        # This edit doesn't belong in the manifest, which another site may share.
        patch = by_patch(context.observed, "", {"backup": {"autoRestore": False}})
        yield Remedy("To begin without data", f"{patch.command} && {deletion.command}", Outcome.EMPTY)
