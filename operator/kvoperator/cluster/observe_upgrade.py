"""Reads what the checks before an upgrade need. At all other times, it makes no request."""

from dataclasses import replace

from kvoperator.clients.connect import ConnectMembers
from kvoperator.clients.kube import SNAPSHOTS, KubeReader
from kvoperator.model.images import version_of
from kvoperator.model.names import client_url
from kvoperator.model.observed import Observed
from kvoperator.model.spec import EffectiveSpec
from kvoperator.model.upgrade import UpgradeFacts, UpgradePhase, may_be_downgrade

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
    elif (
        upgrade.phase is UpgradePhase.CHECKING
        and observed.statuses
        and may_be_downgrade(version_of(upgrade.old_image), version_of(upgrade.new_image))
    ):
        members = await connect(observed.namespace, spec)
        ordinal = max(observed.statuses, key=lambda n: observed.statuses[n].applied_index)
        url = client_url(observed.name, observed.namespace, ordinal, has_tls=spec.has_tls)
        if release := await members.release(url):
            facts = UpgradeFacts(feature_level=release.feature_level)
    return replace(observed, upgrade_facts=facts)
