"""The one check of the members' version. All other code may rely on members of `FLOOR` or later."""

import asyncio
from contextlib import suppress

from kvoperator.base.kind import Tools
from kvoperator.clients.kube import Manifest
from kvoperator.cluster.memory import PassHistory
from kvoperator.cluster.migration import readable
from kvoperator.cluster.observe import observe_objects, read_effective_spec
from kvoperator.errors import MemberError
from kvoperator.model.images import node_image, version_of
from kvoperator.model.names import client_url
from kvoperator.model.observed import Observed
from kvoperator.model.reading import SpecError
from kvoperator.model.spec import parse_cluster_spec
from kvoperator.model.upgrade import FLOOR, Release, is_below_floor

__all__ = ["why_below_floor"]


async def why_below_floor(tools: Tools, cluster: Manifest, history: PassHistory) -> str:
    """Why the operator must leave the cluster alone, or "".

    The members know best, because a tag may be a digest or any word. But they may all be down, so a tag that
    is an old version counts too. Once they have passed, only an upgrade changes them, and that has its check.
    """
    if history.meets_floor:
        return ""
    observed = await observe_objects(tools.cache, cluster, tools.default_images, tools.clock())
    if observed.workload is None:
        wanted = parse_cluster_spec(readable(cluster)["spec"], observed.name).image
        tag = version_of(node_image(wanted, (observed.status.images or observed.default_images).node))
        if is_below_floor(tag):
            return f"spec.version must be {FLOOR.version} or later, but the members would run {tag}"
    releases = await _ask_members(tools, cluster, observed)
    images = (one.image for one in (*observed.pods, observed.workload) if one is not None)
    versions = (*(release.version for release in releases), *map(version_of, images))
    if old := next(filter(is_below_floor, versions), None):
        return (
            f"members run {old}, so the operator changes nothing. Install the operator {FLOOR.version}, "
            f"set spec.version to {FLOOR.version}, and upgrade the operator again once the cluster is Ready"
        )
    # A member that lags may not have applied the new level yet.
    if releases and (level := max(release.feature_level for release in releases)) < FLOOR.feature_level:
        return (
            f"the cluster has feature level {level}, so the operator changes nothing. The members raise it "
            f"to {FLOOR.feature_level} once all have run for 15 minutes. If ETCD_MAX_FEATURE_LEVEL holds it, "
            f"install the operator {FLOOR.version}, and remove that variable"
        )
    history.meets_floor = bool(releases)
    return ""


async def _ask_members(tools: Tools, cluster: Manifest, observed: Observed) -> list[Release]:
    """Ask only ready members: a new cluster gets its level just before it serves."""
    if ordinals := [pod.ordinal for pod in observed.pods if pod.is_ready]:
        with suppress(SpecError, MemberError):  # the pass reports both
            spec = await read_effective_spec(
                tools.cache, readable(cluster), tools.default_images, tools.clock()
            )
            members = await tools.connect(observed.namespace, spec)
            urls = (client_url(observed.name, observed.namespace, n, has_tls=spec.has_tls) for n in ordinals)
            return list(filter(None, await asyncio.gather(*map(members.release, urls))))
    return []
