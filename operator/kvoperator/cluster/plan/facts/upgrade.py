"""Finds out which change of the members' image is under way."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from kvoperator.cluster.plan.facts.faults import has_reported_no_data
from kvoperator.cluster.plan.facts.origin import is_copy
from kvoperator.manifests.workload import spec_hash
from kvoperator.model import names
from kvoperator.model.images import node_image, version_of
from kvoperator.model.names import ANNOTATION_RETRY
from kvoperator.model.observed import Observed, ObservedPod
from kvoperator.model.reasons import Reason
from kvoperator.model.spec import ClusterSpec, EffectiveSpec
from kvoperator.model.status import Images
from kvoperator.model.upgrade import Upgrade, UpgradePhase, may_be_downgrade

__all__ = ["current_upgrade", "is_broken", "is_upgrade_forced", "needs_feature_level_check"]

_IMAGE_CAUSES: Final = (
    Reason.IMAGE_PULL_FAILED,
    Reason.CONTAINER_FAILED,
    Reason.CRASH_LOOP,
    Reason.OUT_OF_MEMORY,
)


def current_upgrade(spec: EffectiveSpec, observed: Observed, images: Images) -> Upgrade | None:
    """The upgrade in the status, or the one that the spec now asks for."""
    target_image = node_image(spec.image, images.node)
    recorded = observed.status.upgrade
    attempt = observed.requests.get(ANNOTATION_RETRY) or ""
    workload = observed.workload
    if observed.status.cluster_id is None or is_copy(observed):
        return None
    wanted_hash = spec_hash(spec, images, observed.requests.get(names.ANNOTATION_RESTARTED_AT) or "")
    if recorded is None:
        return _new_upgrade(observed, target_image, wanted_hash, attempt)
    is_rolled_back = recorded.has_failed and workload is not None and workload.image == recorded.old_image
    if is_rolled_back and _working_image(observed, is_broken) == target_image:
        # The rollback doesn't work, and all members that serve have the wanted image. So roll forward.
        return Upgrade(
            old_image=target_image, new_image=target_image, attempt=attempt, phase=UpgradePhase.ROLLING_OUT
        )
    is_applied = workload is not None and workload.spec_hash == wanted_hash
    return _continue_upgrade(spec, recorded, target_image, attempt, is_applied=is_applied)


def _new_upgrade(observed: Observed, target_image: str, wanted_hash: str, attempt: str) -> Upgrade | None:
    workload = observed.workload
    working_image = _working_image(observed, _may_be_broken)
    if workload is not None and working_image and target_image in (workload.image, working_image):
        # The status was lost in the middle of a rollout.
        return Upgrade(
            old_image=working_image, new_image=target_image, attempt=attempt, phase=UpgradePhase.ROLLING_OUT
        )
    if workload is None or workload.image in ("", target_image):
        return None
    # The spec's hash is unchanged, so somebody has edited the template's image. That isn't an upgrade.
    if wanted_hash in (workload.spec_hash, *(pod.spec_hash for pod in observed.pods)):
        return None
    return Upgrade(old_image=working_image or workload.image, new_image=target_image, attempt=attempt)


def _continue_upgrade(
    spec: ClusterSpec, recorded: Upgrade, target_image: str, attempt: str, *, is_applied: bool
) -> Upgrade | None:
    """Adapt the upgrade recorded in the status to the image that the spec now asks for.

    For example, after a failed upgrade from version 1 to 2: asking for 1 ends the upgrade, 2 leaves it
    failed, and 3 starts a new one.
    """
    new_upgrade = Upgrade(old_image=recorded.old_image, new_image=target_image, attempt=attempt)
    if recorded.phase is UpgradePhase.ROLLING_OUT:
        # If the version is corrected during a rollout, take no second snapshot and don't wait for healthy
        # members. Only a possible downgrade to a third version is checked again.
        is_known_image = target_image in (recorded.old_image, recorded.new_image)
        is_checked = is_known_image or not needs_feature_level_check(new_upgrade)
        return replace(recorded, new_image=target_image, attempt=attempt) if is_checked else new_upgrade
    if target_image == recorded.old_image:
        return None
    is_same = (recorded.new_image, recorded.attempt) == (target_image, attempt)
    upgrade = (
        recorded
        if is_same and not (recorded.has_failed and is_upgrade_forced(spec, recorded))
        else new_upgrade
    )
    if is_applied and not upgrade.has_failed:
        # The StatefulSet already has the new image, so the status comes from an old backup. Skip to the
        # rollout, because an earlier phase would put the members back on the old image.
        return replace(upgrade, phase=UpgradePhase.ROLLING_OUT)
    return upgrade


def _working_image(observed: Observed, is_bad: Callable[[ObservedPod], bool]) -> str:
    """The image that all ready pods share, if every pod with the template's image is bad; else ""."""
    updated_pods = [
        pod for pod in observed.pods if observed.workload and pod.image == observed.workload.image
    ]
    ready = {pod.image for pod in observed.pods if pod.is_ready and pod.is_running}
    return ready.pop() if len(ready) == 1 and updated_pods and all(map(is_bad, updated_pods)) else ""


def is_broken(pod: ObservedPod) -> bool:
    """Whether the container keeps failing to run, and the image may be the cause."""
    return pod.is_stuck and _may_be_broken(pod)


def _may_be_broken(pod: ObservedPod) -> bool:
    is_misconfigured = pod.waiting_reason == "CreateContainerConfigError"
    is_alone = pod.cause is Reason.CRASH_LOOP and has_reported_no_data(pod, 0)  # it has found nobody to join
    return pod.is_failing and pod.cause in _IMAGE_CAUSES and not (is_misconfigured or is_alone)


def is_upgrade_forced(spec: ClusterSpec, upgrade: Upgrade) -> bool:
    return spec.upgrade.forced_version == version_of(upgrade.new_image)


def needs_feature_level_check(upgrade: Upgrade) -> bool:
    """Whether this may be a downgrade, so that the feature level of the stored data must be checked."""
    return may_be_downgrade(version_of(upgrade.old_image), version_of(upgrade.new_image))
