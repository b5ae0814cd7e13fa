"""Tells who owns a volume and what it holds, from its marks: the labels and annotations on its claim.

If the marks don't tell, the answer is "unknown". Such a volume may hold the last copy of some data. The
operator bootstraps no cluster on it, and deletes it only if a person asks for that.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from functools import lru_cache
from typing import Final, Literal

from kvoperator.manifests.metadata import short_hash
from kvoperator.model.observed import Observed, ObservedClaim, hex_id
from kvoperator.model.spec import ClusterSpec

__all__ = [
    "DETACHED",
    "ELSEWHERE",
    "Content",
    "Home",
    "Owner",
    "Volume",
    "classify",
    "home_of",
    "own_claims",
    "own_or_unlabelled_claims",
    "template_of",
    "used_claims",
    "with_content",
]

ELSEWHERE: Final = "elsewhere"
"""The home annotation (see `Home`) of a copied volume that had no mark, and of a copied KVCluster."""
DETACHED: Final = "detached"
"""The home annotation of a copied volume that has got new IDs and URLs, until the KVCluster adopts it."""


class Owner(StrEnum):
    OWN = "own"
    """This KVCluster has made or adopted the claim."""
    FORMER = "former"
    """The claim belongs to an earlier KVCluster, or to the cluster that it was copied from."""
    UNKNOWN = "unknown"


class Content(StrEnum):
    NOTHING = "nothing"
    """The claim was made for a KVCluster, and has never had a volume."""
    BLANK = "blank"
    """The volume was made for this KVCluster, and no member has answered from it."""
    DATA = "data"
    """A member has answered from it, or a recovery from another member has abandoned it."""
    UNKNOWN = "unknown"


class Home(StrEnum):
    """Which cluster the peer URLs in a volume's data point to."""

    HERE = "here"
    ELSEWHERE = "elsewhere"
    DETACHED = "detached"
    """The volume is a copy whose peer URLs have been rewritten for this cluster."""
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Volume:
    owner: Owner
    content: Content
    home: Home
    evidence: str
    """The evidence for ``content``, worded for messages."""

    @property
    def is_own(self) -> bool:
        return self.owner is Owner.OWN

    @property
    def is_fresh(self) -> bool:
        """Whether a new member may start on it."""
        return self.is_own and self.content in (Content.NOTHING, Content.BLANK)

    @property
    def is_copied(self) -> bool:
        return self.home in (Home.ELSEWHERE, Home.DETACHED)

    @property
    def may_be_deleted(self) -> bool:
        """Whether the operator may delete it without asking, once no member needs it."""
        return self.is_own or self.content is Content.NOTHING


def home_of(observed: Observed) -> str:
    """The home annotation of this cluster's volumes.

    It is a hash, so a tool that rewrites names while copying the claims can't change it.
    """
    return _home(observed.namespace, observed.name)


@lru_cache(maxsize=1024)
def _home(namespace: str, name: str) -> str:
    return short_hash([namespace, name])


def classify(claim: ObservedClaim, observed: Observed) -> Volume:
    owner = {observed.uid: Owner.OWN, None: Owner.UNKNOWN}.get(claim.cluster_uid, Owner.FORMER)
    homes = {home_of(observed): Home.HERE, DETACHED: Home.DETACHED, None: Home.UNKNOWN}
    content, evidence = _content(claim, owner)
    return Volume(owner, content, homes.get(claim.home, Home.ELSEWHERE), evidence)


def _content(claim: ObservedClaim, owner: Owner) -> tuple[Content, str]:
    if claim.member_id is not None:
        return Content.DATA, f"it has the data of member {hex_id(claim.member_id)}"
    if claim.cluster_id is not None:
        return Content.DATA, f"it has data of cluster {hex_id(claim.cluster_id)}"
    if claim.forced_member:
        return Content.DATA, f"a recovery from {claim.forced_member} has abandoned it"
    if owner is Owner.UNKNOWN:
        return Content.UNKNOWN, "it has none of the operator's labels or annotations"
    if claim.is_unprovisioned:
        return Content.NOTHING, "it never got a volume"
    if owner is Owner.OWN:
        return Content.BLANK, "no member has run on it"
    return Content.UNKNOWN, "an earlier KVCluster has left it"


def own_claims(observed: Observed) -> tuple[ObservedClaim, ...]:
    return tuple(claim for claim in observed.claims if classify(claim, observed).is_own)


def used_claims(spec: ClusterSpec, observed: Observed) -> list[ObservedClaim]:
    """This cluster's claims below `spec.replicas`: not a spare member's, or those left by a scale-down."""
    return [claim for claim in own_claims(observed) if claim.ordinal < spec.replicas]


def template_of(claim: ObservedClaim, observed: Observed) -> Literal["current", "former", "unknown"]:
    """Which StatefulSet has made the claim. Creation times have whole seconds, so a tie tells nothing."""
    if observed.workload is None or claim.created_s == observed.workload.created_s:
        return "unknown"
    return "current" if claim.created_s > observed.workload.created_s else "former"


def own_or_unlabelled_claims(observed: Observed) -> list[ObservedClaim]:
    """The claims of this KVCluster, and those that have no label or have lost it."""
    return [claim for claim in observed.claims if classify(claim, observed).owner is not Owner.FORMER]


def with_content(
    content: Content, claims: Iterable[ObservedClaim], observed: Observed
) -> list[ObservedClaim]:
    return [claim for claim in claims if classify(claim, observed).content is content]
