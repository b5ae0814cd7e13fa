"""Reads what the checks of an upgrade need. At all other times, it makes no request."""

from dataclasses import replace

from kvoperator.clients.connect import ConnectMembers
from kvoperator.clients.kube import SNAPSHOTS, KubeReader
from kvoperator.model.images import version_of
from kvoperator.model.names import client_url
from kvoperator.model.observed import Observed
from kvoperator.model.spec import EffectiveSpec
from kvoperator.model.upgrade import Upgrade, UpgradeFacts, UpgradePhase, may_be_downgrade, may_get_too_old

__all__ = ["with_upgrade_facts"]


async def with_upgrade_facts(
    kube: KubeReader, connect: ConnectMembers, spec: EffectiveSpec, observed: Observed
) -> Observed:
    upgrade = observed.status.upgrade
    facts = UpgradeFacts()
    if upgrade is None:
        return observed
    if upgrade.phase is UpgradePhase.SNAPSHOTTING:
        if snapshot := await kube.get(SNAPSHOTS, observed.namespace, upgrade.snapshot):
            status = snapshot.get("status") or {}
            facts = UpgradeFacts(
                snapshot_phase=status.get("phase", "Pending"), snapshot_message=status.get("message", "")
            )
    elif observed.statuses and _needs_feature_level(upgrade, observed):
        members = await connect(observed.namespace, spec)
        ordinal = max(observed.statuses, key=lambda n: observed.statuses[n].applied_index)
        url = client_url(observed.name, observed.namespace, ordinal, has_tls=spec.has_tls)
        if release := await members.release(url):
            facts = UpgradeFacts(feature_level=release.feature_level)
    return replace(observed, upgrade_facts=facts)


def _needs_feature_level(upgrade: Upgrade, observed: Observed) -> bool:
    old = version_of(upgrade.old_image)
    if upgrade.phase is UpgradePhase.CHECKING:
        return may_be_downgrade(old, version_of(upgrade.new_image))
    # A recovery or a forced switch during the rollout may rule out the way back.
    return may_get_too_old(old) and any(version_of(pod.image) != old for pod in observed.pods)
