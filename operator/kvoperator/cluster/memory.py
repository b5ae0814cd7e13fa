"""What the operator remembers about one KVCluster between passes.

Most of it only improves messages and delays. But a refused resize decides that a volume is replaced, so a
restarted operator first asks for the resize again.
"""

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, Final

from kvoperator.clients.warning_events import WarningReader
from kvoperator.cluster.plan.changes import Attempts, Change
from kvoperator.cluster.proposals import Proposals
from kvoperator.model.consent import ConsentPolicy
from kvoperator.model.observed import Observed
from kvoperator.model.spec import ClusterSpec

__all__ = ["PassHistory", "Refusal"]

_RESIZE_RETRY_S: Final = 600.0
"""Seconds until a refused volume resize is forgotten. The storage class may allow it by then."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """A change that the API server refused. Its reason stays in the status while the change is retried."""

    change: Change[Any]
    message: str


@dataclass(slots=True)
class PassHistory:
    uid: str
    warnings: WarningReader
    proposals: Proposals = field(default_factory=Proposals)
    lookout: asyncio.Task[None] | None = None
    no_plan_since_s: dict[str, float] = field(default_factory=dict)
    """For each lane that fails or is late: since when it has made no plan."""
    attempts: defaultdict[str, Attempts] = field(default_factory=lambda: defaultdict(Attempts))
    """By the name of the lane."""
    refusals: dict[str, Refusal] = field(default_factory=dict)
    """The last refusal in each lane."""
    refused_resizes: dict[str, tuple[str, str, float]] = field(default_factory=dict)
    """The spec's size, the reason and the time of each volume's last refused resize, by uid of the claim."""
    reported: dict[str, str] = field(default_factory=dict)
    """The last warning of each lane since its last success, and that of each best-effort subject."""
    unobserved_since_s: float | None = None
    """Since when each pass has failed to read the cluster's objects."""
    written_s: float = 0.0
    """When the status was last written."""
    deleting_since_s: float | None = None
    """When the operator began to delete the cluster's objects."""
    annotated: tuple[object, float] = (None, -inf)
    """The annotations that the operator last patched on the KVCluster, and when."""
    release_failed_s: float = -inf
    """When the operator last failed to give up its fields in the spec."""
    meets_floor: bool = False
    """The members have answered that they are new enough."""
    is_migrated: bool = False
    checked_consent: ConsentPolicy | None = None
    """The policy of allowed issuers that the cluster's Certificates were last compared with."""

    def with_refused_resizes(self, observed: Observed, spec: ClusterSpec, now_s: float) -> Observed:
        claims = []
        for claim in observed.claims:
            size, message, refused_s = self.refused_resizes.get(claim.uid, ("", "", 0.0))
            if size == spec.storage_size and now_s - refused_s < _RESIZE_RETRY_S:
                claim = replace(claim, resize_refusal=message)
            claims.append(claim)
        return replace(observed, claims=tuple(claims))
