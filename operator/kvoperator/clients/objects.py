"""Convert objects of the API server into what the planner reads."""

import re
from collections.abc import Mapping
from dataclasses import fields
from typing import Any, Final

from kvoperator.clients.pod_state import OWN_INIT_CONTAINERS, PodState
from kvoperator.manifests.metadata import is_owned_by
from kvoperator.manifests.tls import transport_in
from kvoperator.model import names, restore
from kvoperator.model.causes import is_about_other_pods, means_pinned_volume
from kvoperator.model.common_metadata import recorded_in
from kvoperator.model.names import ANNOTATION_HAS_FOLLOWED, LABEL_SERVING
from kvoperator.model.observed import (
    LABEL_ZONE,
    ClusterId,
    MemberId,
    ObservedClaim,
    ObservedPod,
    ObservedWorkload,
)
from kvoperator.model.pod_life import REPEATS, PodLife
from kvoperator.model.quantity import parse_quantity
from kvoperator.model.readers import all_members_selector
from kvoperator.model.status import from_timestamp, parse_id
from kvoperator.model.users import AWAITED_ROLE_VARIABLE

__all__ = ["claim_from", "mounts_claim", "pod_from", "workload_from"]

_RESIZE_ERRORS: Final = ("ControllerResizeError", "NodeResizeError")
"""Other conditions of a claim have messages too, but they are not errors."""
_VOLUME_SOURCE_FIELDS: Final = ("volumeName", "dataSource", "dataSourceRef", "selector")
_LIFE_FIELDS: Final = tuple(field.name for field in fields(PodLife))


def mounts_claim(pod: Mapping[str, Any], name: str) -> bool:
    """Whether the pod uses the volume claim of that name."""
    volumes = pod["spec"].get("volumes") or ()
    return any((volume.get("persistentVolumeClaim") or {}).get("claimName") == name for volume in volumes)


def pod_from(cluster: str, pod: Mapping[str, Any]) -> ObservedPod | None:
    """Convert a pod of this cluster; None for any other pod. `PodJudge` then adds its verdict."""
    metadata = pod["metadata"]
    ordinal = names.ordinal_of(cluster, metadata["name"])
    if ordinal is None:
        return None
    labels, annotations = metadata.get("labels") or {}, metadata.get("annotations") or {}
    state = PodState(pod, names.CONTAINER)
    life = state.life()
    owners = {owner.get("kind") for owner in metadata.get("ownerReferences") or ()}
    # The volume's name alone doesn't show that the pod mounts a backup, because an admission policy may
    # inject a volume of that name into every pod. An injected volume is unlikely to use a claim.
    has_backup_volume = any(
        volume.get("name") == names.BACKUP_VOLUME and "persistentVolumeClaim" in volume
        for volume in pod["spec"].get("volumes") or ()
    )
    return ObservedPod(
        **{name: getattr(life, name) for name in _LIFE_FIELDS},
        ordinal=ordinal,
        image=_member_image(pod["spec"]),
        unlimited_request_bytes=_unlimited_request_bytes(pod["spec"]),
        placement=_placement(pod["spec"]),
        zone=labels.get(LABEL_ZONE, ""),
        is_owned_by_cluster="KVCluster" in owners,
        is_orphan="StatefulSet" not in owners,
        lacks_room=is_about_other_pods(state.why_unscheduled),
        is_pinned=means_pinned_volume(state.why_unscheduled),
        transport=transport_in(pod),
        quota=annotations.get(names.ANNOTATION_QUOTA),
        awaited_role=_env_value(pod["spec"], AWAITED_ROLE_VARIABLE),
        spec_hash=annotations.get(names.ANNOTATION_SPEC_HASH),
        restarted_at=annotations.get(names.ANNOTATION_KUBECTL_RESTART),
        has_backup_volume=has_backup_volume,
        has_backup_access=has_backup_volume or names.ANNOTATION_BORROWS_IDENTITY in annotations,
        forced_member=_forced_member_in(pod["spec"]),
        detached_member=_detached_member_in(pod["spec"]),
        is_copied=_is_copied(annotations, metadata.get("namespace")),
        is_tunnelled=annotations.get("ambient.istio.io/redirection") == "enabled",
        has_added_init_containers=any(
            container["name"] not in OWN_INIT_CONTAINERS
            for container in pod["spec"].get("initContainers") or ()
        ),
        restore=_restore_run(annotations, state, life),
        init_failure=_init_failure(state),
        restore_inputs=_restore_inputs(pod["spec"], annotations),
        serving=labels.get(LABEL_SERVING),
        role=labels.get(names.LABEL_ROLE),
        is_selected=(names.selector_labels(cluster) | all_members_selector(cluster)).items()
        <= labels.items(),
        initial_state=annotations.get(names.ANNOTATION_INITIAL_STATE),
        unready_since_s=None if life.is_ready else state.ready_changed_s or life.created_s,
    )


def _restore_run(annotations: Mapping[str, str], state: PodState, life: PodLife) -> restore.RestoreRun:
    step = annotations.get(names.ANNOTATION_RESTORE_STEP, "")
    agent = next((container for container in state.init if container.name == restore.RESTORE_CONTAINER), None)
    # An eviction kills the agent, which says nothing about the backup. The next pod tries again.
    if agent is None or (agent.failure and (life.is_terminating or life.phase == "Failed")):
        return restore.RestoreRun(step=step)
    result = restore.json_object(agent.last_exit.last_line) if agent.last_exit else {}
    if agent.failure and "error" not in result:
        error = f"the agent exited with {agent.failure.code}: {agent.failure.message}".strip(": ")
        result = {"error": error} if agent.restarts >= REPEATS else {}
    return restore.RestoreRun(step=step, is_running=agent.is_running, result=result)


def _init_failure(state: PodState) -> str:
    results = (
        restore.json_object(container.failure.last_line) for container in state.init if container.failure
    )
    return next((str(result.get("code", "")) for result in results), "")


def _restore_inputs(pod_spec: Mapping[str, Any], annotations: Mapping[str, str]) -> Mapping[str, Any] | None:
    """The settings of the restoring init container, except its image, which a webhook may rewrite."""
    for container in pod_spec.get("initContainers") or ():
        if container["name"] == restore.RESTORE_CONTAINER:
            mounted = {mount["name"] for mount in container.get("volumeMounts") or ()}
            volumes = [volume for volume in pod_spec.get("volumes") or () if volume.get("name") in mounted]
            return {
                "args": container.get("args"),
                "env": container.get("env"),
                "volumes": volumes,
                "identity": annotations.get(names.ANNOTATION_BORROWS_IDENTITY, "none"),
            }
    return None


def claim_from(cluster: str, claim: Mapping[str, Any]) -> ObservedClaim | None:
    """Convert a volume claim of this cluster; None for any other claim."""
    metadata = claim["metadata"]
    status = claim.get("status") or {}
    ordinal = names.ordinal_of(cluster, metadata["name"])
    if ordinal is None or metadata["name"] != names.claim_name(cluster, ordinal):
        return None
    labels, annotations = metadata.get("labels") or {}, metadata.get("annotations") or {}
    member_id = parse_id(annotations.get(names.ANNOTATION_MEMBER_ID))
    cluster_id = parse_id(annotations.get(names.ANNOTATION_CLUSTER_ID))
    marked_uid = annotations.get(names.ANNOTATION_CLAIM_UID)
    spec = claim.get("spec") or {}
    requests = (spec.get("resources") or {}).get("requests") or {}
    capacity = status.get("capacity") or {}
    conditions = (
        condition for condition in status.get("conditions") or () if condition.get("type") in _RESIZE_ERRORS
    )
    warnings = [str(condition.get("message") or "") for condition in conditions]
    resize_status = (status.get("allocatedResourceStatuses") or {}).get("storage", "")
    return ObservedClaim(
        name=metadata["name"],
        uid=metadata["uid"],
        ordinal=ordinal,
        cluster_uid=labels.get(names.LABEL_CLUSTER_UID),
        created_s=from_timestamp(metadata.get("creationTimestamp")),
        phase=status.get("phase") or "Pending",
        is_terminating="deletionTimestamp" in metadata,
        storage_class=spec.get("storageClassName"),
        is_unprovisioned=status.get("phase", "Pending") == "Pending"
        and not any(map(spec.get, _VOLUME_SOURCE_FIELDS)),
        requested_bytes=int(parse_quantity(requests.get("storage", "0"))),
        capacity_bytes=int(parse_quantity(capacity.get("storage", "0"))),
        # Before Kubernetes 1.31, these states ended in "Failed".
        is_growth_infeasible=resize_status.endswith(("ResizeInfeasible", "ResizeFailed")),
        warning=next(filter(None, warnings), ""),
        member_id=MemberId(member_id) if member_id is not None else None,
        cluster_id=ClusterId(cluster_id) if cluster_id is not None else None,
        forced_member=annotations.get(names.ANNOTATION_FORCED_MEMBER, ""),
        protection=frozenset(names.PROTECTIONS).intersection(
            annotations.get(names.ANNOTATION_PROTECTION, "").split(",")
        ),
        has_followed=ANNOTATION_HAS_FOLLOWED in annotations,
        home=annotations.get(names.ANNOTATION_HOME),
        is_original=marked_uid == metadata["uid"] if marked_uid else None,
        restore=restore.parse_progress(annotations.get(names.ANNOTATION_RESTORE)),
        cluster_name=labels.get(names.LABEL_CLUSTER),
    )


def workload_from(stateful_set: Mapping[str, Any], owner_uid: str) -> ObservedWorkload:
    metadata, spec = stateful_set["metadata"], stateful_set["spec"]
    claims = spec.get("volumeClaimTemplates") or [{}]
    claim = claims[0].get("spec") or {}
    template = (spec.get("template", {}).get("metadata") or {}).get("annotations") or {}
    pod_spec = spec.get("template", {}).get("spec", {})
    return ObservedWorkload(
        uid=metadata["uid"],
        resource_version=metadata["resourceVersion"],
        replicas=int(spec.get("replicas", 1)),
        created_s=from_timestamp(metadata.get("creationTimestamp")),
        claim_size=str((claim.get("resources") or {}).get("requests", {}).get("storage", "")),
        storage_class=claim.get("storageClassName"),
        claim_metadata=recorded_in(claims[0].get("metadata") or {}),
        image=_member_image(pod_spec),
        placement=_placement(pod_spec),
        has_init_containers=any(
            container["name"] in OWN_INIT_CONTAINERS for container in pod_spec.get("initContainers") or ()
        ),
        restore_inputs=_restore_inputs(pod_spec, template),
        awaited_role=_env_value(pod_spec, AWAITED_ROLE_VARIABLE),
        spec_hash=template.get(names.ANNOTATION_SPEC_HASH),
        initial_state=template.get(names.ANNOTATION_INITIAL_STATE),
        forced_member=_forced_member(stateful_set),
        restore=restore.parse_progress((metadata.get("annotations") or {}).get(names.ANNOTATION_RESTORE)),
        recovery_started_s=_recovery_started_s(pod_spec),
        detached_member=_detached_member_in(pod_spec),
        is_copied=_is_copied(template, metadata.get("namespace")),
        transport=transport_in(spec.get("template", {})),
        restarted_at=template.get(names.ANNOTATION_KUBECTL_RESTART),
        is_terminating="deletionTimestamp" in metadata,
        is_owned=is_owned_by(stateful_set, owner_uid),
    )


def _unlimited_request_bytes(spec: Mapping[str, Any]) -> int:
    """The member container's memory request if it has no memory limit; otherwise 0."""
    for container in spec.get("containers") or ():
        resources = container.get("resources") or {}
        if container.get("name") == names.CONTAINER and "memory" not in (resources.get("limits") or {}):
            return int(parse_quantity((resources.get("requests") or {}).get("memory", 0)))
    return 0


def _placement(pod_spec: Mapping[str, Any]) -> Mapping[str, object]:
    affinity = (pod_spec.get("affinity") or {}).get("nodeAffinity") or {}
    return {
        "nodeSelector": pod_spec.get("nodeSelector") or {},
        "nodeAffinity": affinity.get("requiredDuringSchedulingIgnoredDuringExecution") or {},
    }


def _member_image(pod_spec: Mapping[str, Any]) -> str:
    containers = pod_spec.get("containers") or ()
    return next(
        (container.get("image", "") for container in containers if container["name"] == names.CONTAINER), ""
    )


def _forced_member(stateful_set: Mapping[str, Any]) -> str:
    """The member that a quorum recovery keeps, if both the annotation and the pod template name it.

    `kubectl rollout undo` can bring back an old template, and `kubectl apply` can leave an old annotation.
    """
    name: str = (stateful_set["metadata"].get("annotations") or {}).get(names.ANNOTATION_FORCED_MEMBER, "")
    return name if name and name == _forced_member_in(stateful_set["spec"]["template"]["spec"]) else ""


def _env_value(pod_spec: Mapping[str, Any], name: str) -> str:
    variables = (
        variable for container in pod_spec.get("containers", ()) for variable in container.get("env") or ()
    )
    return next((variable.get("value", "") for variable in variables if variable["name"] == name), "")


def _recovery_started_s(pod_spec: Mapping[str, Any]) -> float | None:
    text = _env_value(pod_spec, names.RECOVERY_TIME_VARIABLE)
    return float(text) if text.isdecimal() else None


def _is_copied(pod_annotations: Mapping[str, str], namespace: str | None) -> bool:
    """Whether the members' addresses are in another namespace."""
    match = re.search(r"-peers\.([^.]+)\.svc:", pod_annotations.get(names.ANNOTATION_INITIAL_CLUSTER, ""))
    return match is not None and match[1] != namespace


def _detached_member_in(pod_spec: Mapping[str, Any]) -> str:
    detaching = (
        container
        for container in pod_spec.get("initContainers") or ()
        if container["name"] == names.DETACH_CONTAINER
    )
    flags = (arg.partition("=") for container in detaching for arg in container.get("args") or ())
    return next((value for name, _, value in flags if name == "--member"), "")


def _forced_member_in(pod_spec: Mapping[str, Any]) -> str:
    flags = (
        arg.partition("=")
        for container in pod_spec.get("containers", ())
        for arg in container.get("args") or ()
    )
    return next((value for name, _, value in flags if name == "--force-new-cluster-member"), "")
