"""Specs for tests of manifests and connections."""

from collections.abc import Mapping

from kvoperator.cluster.plan.facts.effective import effective_spec
from kvoperator.model.observed import Observed
from kvoperator.model.spec import EffectiveSpec, parse_cluster_spec
from kvoperator.model.status import Images, PreviousStatus

__all__ = ["OPEN", "settled_spec"]

OPEN = {"tls": {"managed": False}, "auth": {"managed": False}}
"""The fields of a cluster that admits everybody."""


def settled_spec(spec: Mapping[str, object], cluster: str = "demo") -> EffectiveSpec:
    """The settings that apply while no change is under way."""
    images = Images(node="node:1", agent="operator:1")
    observed = Observed(
        name=cluster,
        namespace="",
        uid="",
        generation=1,
        resource_version="1",
        status=PreviousStatus(),
        default_images=images,
    )
    return effective_spec(parse_cluster_spec(spec, cluster), observed, 0.0)
