"""Rewrites the objects that release 0.10.0 stored, so that no other code has to know their form.

That release stored KVClusters and KVSnapshots as v1alpha1, accepted that version's field names, and kept the
defaults of 0.1.0 for the clusters that 0.1.0 had created.

Any write stores an object as v1beta1: a KVCluster's status is refreshed all the time, and each finished
KVSnapshot has a field to rename. The CRDs still list v1alpha1 without serving it, so the operator needs no
right to edit their `storedVersions`. They also list the old fields, only to refuse them: the API server would
silently prune a field that it doesn't know.
"""

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import deepcopy
from dataclasses import replace
from math import ceil
from typing import Any, Final

from kvnode.config.values import parse_duration_s

from kvoperator.base.kind import Guard, Tools
from kvoperator.base.patch import merge_patch
from kvoperator.clients.events import Event
from kvoperator.clients.kube import CLAIMS, CLUSTERS, NETWORK_POLICIES, PODS, SNAPSHOTS, KubeApi, Manifest
from kvoperator.cluster.authors import LAST_APPLIED, release_spec, with_renamed_fields
from kvoperator.cluster.lanes.readers.plan import Readers
from kvoperator.cluster.memory import PassHistory
from kvoperator.cluster.observe import observe, observe_objects
from kvoperator.cluster.plan.facts.past import former_id
from kvoperator.cluster.plan.planner import context_of
from kvoperator.errors import KubeConflictError, KubeNotFoundError, KubeRefusedError
from kvoperator.model import names
from kvoperator.model.network import member_labels, policies_for
from kvoperator.model.observed import ChildKind, Observed
from kvoperator.model.reading import Reader, SpecError
from kvoperator.model.spec import AutoCompaction, parse_cluster_spec

__all__ = ["migrate_cluster", "migrate_snapshot", "readable"]


def _unchanged(value: object) -> object:
    return value


def _milliseconds(duration: str) -> int:
    return round(parse_duration_s(duration) * 1000)


_NEW_NAMES: Final[Mapping[str, tuple[str, Callable[[Any], object]]]] = {
    "image.pullSecrets": ("imagePullSecrets", lambda secrets: [{"name": name} for name in secrets]),
    "podTemplate.labels": ("podTemplate.metadata.labels", _unchanged),
    "podTemplate.annotations": ("podTemplate.metadata.annotations", _unchanged),
    "podTemplate.nodeSelector": ("podTemplate.spec.nodeSelector", _unchanged),
    "podTemplate.tolerations": ("podTemplate.spec.tolerations", _unchanged),
    "podTemplate.affinity": ("podTemplate.spec.affinity", _unchanged),
    "podTemplate.topologySpreadConstraints": ("podTemplate.spec.topologySpreadConstraints", _unchanged),
    "podTemplate.priorityClassName": ("podTemplate.spec.priorityClassName", _unchanged),
    "config.quotaBytes": ("config.quota", _unchanged),
    "config.heartbeatInterval": ("config.heartbeatIntervalMilliseconds", _milliseconds),
    "config.electionTimeout": ("config.electionTimeoutMilliseconds", _milliseconds),
    "config.snapshotEntries": ("config.logCompactionEntries", _unchanged),
    "config.maxRequestBytes": ("config.maxRequestSize", _unchanged),
    "tls.clientSecretName": ("tls.client.secretName", _unchanged),
    "tls.peerSecretName": ("tls.peer.secretName", _unchanged),
    "tls.peerHostName": ("tls.peer.hostName", _unchanged),
    "tls.operatorSecretName": ("tls.operator.secretName", _unchanged),
    "repair.lostNodeTimeout": ("repair.lostNodeTimeoutSeconds", lambda text: round(parse_duration_s(text))),
}
"""Each old name, the new one, and how the value is converted. The CRD of 0.10.0 has checked the values."""
_RENAMES: Final = (
    *((old, new) for old, (new, _) in _NEW_NAMES.items()),
    *((f"image.{old}", "version") for old in ("tag", "digest")),
    *(
        ("config.autoCompaction.retention", f"config.autoCompaction.{new}")
        for new in ("retentionSeconds", "retentionRevisions")
    ),
)
_NEW_TIMES: Final = {"startedAt": "startTime", "completedAt": "completionTime"}


async def migrate_snapshot(kube: KubeApi, guard: Guard, snapshot: Manifest) -> bool:
    """Rename the times in the status. Return whether the pass must begin again."""
    status, metadata = snapshot.get("status") or {}, snapshot["metadata"]
    patch: Manifest = {}
    for old, new in _NEW_TIMES.items():
        if old in status:
            patch |= {old: None, new: status.get(new, status[old])}
    if patch:
        await guard.confirm(is_harmless=True)
        with suppress(KubeConflictError, KubeNotFoundError):
            await kube.patch(
                SNAPSHOTS,
                metadata["namespace"],
                metadata["name"],
                {"status": patch},
                resource_version=metadata["resourceVersion"],
                subresource="status",
            )
    return bool(patch)


async def migrate_cluster(tools: Tools, cluster: Manifest, history: PassHistory) -> bool:
    """Rewrite the spec, or who manages its fields. Return whether the pass must begin again.

    Raises:
        SpecError: the spec contradicts itself, or Kubernetes refuses the new one.
    """
    if await release_spec(tools, cluster, history):
        return True
    if history.is_migrated:
        return False
    reader = Reader(cluster["spec"], "spec")
    for field in cluster["spec"]:
        reader.value(field)  # it raises if the cache lacks a field's content, which a patch could overwrite
    observed = await observe_objects(tools.cache, cluster, tools.default_images, tools.clock())
    spec = readable(cluster)["spec"]
    if await _has_first_defaults(tools.cache, observed):
        _set_default(spec, "config.quota", "2Gi")
        _set_default(spec, "config.quotaCompaction", {"enabled": False})
    if await _needs_open_policy(tools.cache, spec, observed):
        _set_default(spec, "networkPolicy.allowedClients", [])
    if not (patch := merge_patch(cluster["spec"], spec)):
        # Until then, the cluster may still adopt old volumes.
        history.is_migrated = observed.status.cluster_id is not None and observed.workload is not None
        return False
    await tools.guard.confirm(is_harmless=True)
    try:
        await _keep_pods(tools, cluster)
        written = await tools.cache.patch(
            CLUSTERS,
            observed.namespace,
            observed.name,
            {"spec": patch, **_renamed_last_applied(cluster, patch)},
            resource_version=observed.resource_version,
        )
    except (KubeConflictError, KubeNotFoundError):
        return True
    except KubeRefusedError as error:
        requirement = f"patched with {json.dumps(patch)}, which the operator may not do: {error}"
        raise SpecError("spec", None, requirement) from error
    # The request that gives up our fields also hands the renamed ones to their authors.
    await release_spec(tools, with_renamed_fields(cluster, written, _RENAMES), history)
    message = f"the spec was patched for this operator. Do the same in your manifest: {json.dumps(patch)}"
    await tools.events.post(cluster, Event(reason="SpecMigrated", message=message, is_warning=True))
    return True


def readable(cluster: Manifest) -> Manifest:
    """The KVCluster with today's names in its spec. An old name counts only if the new one isn't set."""
    spec = deepcopy(cluster["spec"])
    for old, (new, convert) in _NEW_NAMES.items():
        section, _, name = old.partition(".")
        if (value := (spec.get(section) or {}).pop(name, None)) is not None:
            _set_default(spec, new, convert(value))
    _rename_image(spec)
    _rename_retention(spec)
    _drop_disabled_tls(spec)
    return {**cluster, "spec": spec}


def _renamed_last_applied(cluster: Manifest, patch: Manifest) -> Manifest:
    """The metadata with which `kubectl apply` removes a renamed field once it has left the manifest."""
    # Anybody may write anything into the annotation.
    with suppress(ValueError, LookupError, TypeError, AttributeError, RecursionError):
        applied = json.loads(_annotations(cluster)[LAST_APPLIED])
        spec = deepcopy(applied["spec"])
        for old, new in _RENAMES:
            if _value_at(spec, old) is not None and (value := _value_at(patch, new)) is not None:
                _set_default(spec, new, value)
        if spec != applied["spec"]:
            return {"metadata": {"annotations": {LAST_APPLIED: json.dumps({**applied, "spec": spec})}}}
    return {}


def _value_at(values: Manifest, path: str) -> object:
    *sections, name = path.split(".")
    for section in sections:
        values = values.get(section) or {}
    return values.get(name)


def _set_default(values: Manifest, path: str, value: object) -> None:
    *sections, name = path.split(".")
    for section in sections:
        values = values.setdefault(section, {})
    values.setdefault(name, value)


def _rename_image(spec: Manifest) -> None:
    """`image.digest`, or else `image.tag`, won over a `version` of 0.1.0, which was a default."""
    image = spec.get("image") or {}
    tag, digest = image.pop("tag", None), image.pop("digest", None)
    if (digest or tag) and spec.get("version") in (None, "", "0.1.0"):
        spec["version"] = f"@{digest}" if digest else tag


def _old_retention(spec: Manifest) -> AutoCompaction | None:
    old = (spec.get("config") or {}).get("autoCompaction") or {}
    if "mode" not in old:
        return None
    return AutoCompaction(mode=old["mode"].lower(), retention=old.get("retention", "0"))


def _rename_retention(spec: Manifest) -> None:
    """A retention of 0 kept all history. A fraction of a second is rounded up, so that none is lost."""
    if (old := _old_retention(spec)) is None:
        return
    del spec["config"]["autoCompaction"]
    if old.mode == "revision":
        name, count = "retentionRevisions", int(old.retention)
    else:
        name, count = "retentionSeconds", ceil(parse_duration_s(old.retention))
    if count:
        spec["config"]["autoCompaction"] = {name: count}


def _drop_disabled_tls(spec: Manifest) -> None:
    """The section defaulted to ``{mode: Disabled, clientAuth: Require}``, so without Secrets it meant off."""
    if (tls := spec.get("tls")) is None:
        return
    mode = tls.pop("mode", None)
    has_secrets = any(value not in (None, False) for name, value in tls.items() if name != "clientAuth")
    if has_secrets and mode == "Disabled":  # either guess could be wrong
        requirement = "removed if the cluster uses TLS. If it doesn't, remove the Secrets from spec.tls"
        raise SpecError("spec.tls.mode", "Disabled", requirement)
    if not has_secrets and mode in (None, "Disabled") and "managed" not in tls:
        del spec["tls"]


async def _keep_pods(tools: Tools, cluster: Manifest) -> None:
    """Give pods the hash of the renamed spec. It differs if a retention such as 60m becomes the flag 1h."""
    if (retention := _old_retention(cluster["spec"])) is None:
        return
    cluster, now_s = readable(cluster), tools.clock()
    try:
        new = parse_cluster_spec(cluster["spec"], cluster["metadata"]["name"])
    except SpecError:
        return  # the next pass reports it
    old = replace(new, config=replace(new.config, auto_compaction=retention))
    observed = await observe(tools.cache, tools.connect, cluster, new, tools.default_images, now_s)
    before, after = (context_of(spec, observed, now_s) for spec in (old, new))
    hashes: dict[str | None, str] = {
        before.wanted_hash: after.wanted_hash,
        Readers(before, "").wanted_hash: Readers(after, "").wanted_hash,
    }
    for pod in (*observed.pods, *observed.readers.pods.values()):
        if (wanted := hashes.get(pod.spec_hash, pod.spec_hash)) != pod.spec_hash:
            patch = {"metadata": {"annotations": {names.ANNOTATION_SPEC_HASH: wanted}}}
            await tools.cache.patch(PODS, observed.namespace, pod.name, patch, uid=pod.uid)


async def _has_first_defaults(kube: KubeApi, observed: Observed) -> bool:
    """Whether the members have had a quota of 2 GiB, and have kept all their history.

    Later releases annotate the pod template, the PVCs and the KVCluster. The KVCluster's annotation counts
    only for its own data, because a copied manifest may adopt older volumes.
    """
    takes_volumes = any(
        map(observed.requests.get, (names.ANNOTATION_ADOPT_VOLUMES, names.ANNOTATION_DETACH_FROM))
    )
    has_data = any(claim.cluster_id is not None for claim in observed.claims)
    own_id = former_id(observed)
    if not (observed.status.cluster_id or own_id or observed.workload or (takes_volumes and has_data)):
        return False
    claims = await kube.list(CLAIMS, observed.namespace, labels=names.selector_labels(observed.name))
    workload = observed.children.get(ChildKind.STATEFUL_SET)
    children = [_annotations(child) for child in (*claims, workload["spec"]["template"] if workload else {})]
    if all(child.get(names.ANNOTATION_CLUSTER_ID, own_id) == own_id for child in children):
        children.append(observed.annotations)
    return not any(names.DEFAULTS_MARK.items() <= child.items() for child in children)


async def _needs_open_policy(kube: KubeApi, spec: Manifest, observed: Observed) -> bool:
    """Whether only the open NetworkPolicy of 0.1.0 may let the members reach each other.

    Today's operator deletes that policy if the namespace has others. With a list of clients, it still lets in
    the members and itself.
    """
    live = observed.children.get(ChildKind.NETWORK_POLICY)
    if live is None or names.ANNOTATION_RESPECT_POLICIES in {**_annotations(live), **observed.annotations}:
        return False
    labels = [*observed.pod_labels, *member_labels(observed.name, spec.get("replicas", 3), {})]
    others = policies_for(observed.name, labels, await kube.list(NETWORK_POLICIES, observed.namespace))
    return (
        (spec.get("networkPolicy") or {}).get("enabled", True)
        and any(policy.limits_ingress for policy in others)
        and all(policy.name != live["metadata"]["name"] for policy in others)
    )


def _annotations(obj: Mapping[str, Any]) -> Mapping[str, str]:
    return (obj.get("metadata") or {}).get("annotations") or {}
