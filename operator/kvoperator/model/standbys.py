"""Finds the standbys that were promoted.

A promoted standby takes over from its source. After a forced promotion, the source doesn't know of the
takeover, so both clusters could accept writes. Only the standby's status tells the operator.
"""

import hashlib
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from kvoperator.model.follow import Phase
from kvoperator.model.names import ANNOTATION_IGNORED_STANDBYS
from kvoperator.model.status import parse_id

__all__ = ["Takeover", "ignored_standbys", "source_digest", "takeovers_among"]


class Takeover(NamedTuple):
    source_id: int
    standby: str
    """NAMESPACE/NAME."""
    was_forced: bool = False
    """The standby may have left the source's writes unblocked."""


def ignored_standbys(annotations: Mapping[str, str]) -> list[str]:
    return annotations.get(ANNOTATION_IGNORED_STANDBYS, "").replace(",", " ").split()


def takeovers_among(clusters: Iterable[Mapping[str, Any]], viewer: Mapping[str, Any]) -> tuple[Takeover, ...]:
    """The promoted standbys among ``clusters``, as seen by the KVCluster ``viewer``.

    That leaves out ``viewer`` itself, and the standbys that its annotation tells the operator to ignore.
    """
    ignored = {_name(viewer), *ignored_standbys(viewer["metadata"].get("annotations") or {})}
    takeovers = []
    for cluster in clusters:
        follow = (cluster.get("status") or {}).get("follow") or {}
        if follow.get("phase") == Phase.PROMOTED and (source_id := parse_id(follow.get("sourceClusterID"))):
            was_forced = (cluster["spec"].get("follow") or {}).get("promote") == "Force"
            takeovers.append(Takeover(source_id, _name(cluster), was_forced))
    return tuple(sorted(takeover for takeover in takeovers if takeover.standby not in ignored))


def _name(cluster: Mapping[str, Any]) -> str:
    return f"{cluster['metadata']['namespace']}/{cluster['metadata']['name']}"


def source_digest(cluster_id: int) -> str:
    """A hash of the ID of a cluster that a standby has replaced.

    A restoring pod gets a list of all replaced clusters, to check whether its own former cluster is among
    them. The list covers other namespaces too, so it holds hashes to avoid disclosing their IDs.
    """
    return hashlib.sha256(b"%x" % cluster_id).hexdigest()[:16]
