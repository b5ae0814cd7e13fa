"""Finds the standbys that were promoted.

A promoted standby takes over from its source. After a forced promotion, the source doesn't know of the
takeover, so both clusters could accept writes. Only the standby's status tells the operator.

A standby is written as NAMESPACE/NAME@CLUSTERID, because Git may create another one under the same name.
"""

import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from kvoperator.model.follow import Phase
from kvoperator.model.names import ANNOTATION_IGNORED_STANDBYS
from kvoperator.model.requests import Answers
from kvoperator.model.status import parse_id

__all__ = [
    "Takeover",
    "ignored_standbys",
    "not_ignored",
    "source_digest",
    "takeovers_among",
    "with_ignored_standbys",
]


class Takeover(NamedTuple):
    source_id: int
    standby: str
    was_forced: bool = False
    """The standby may have left the source's writes unblocked."""


def _listed(annotations: Mapping[str, str]) -> list[str]:
    return annotations.get(ANNOTATION_IGNORED_STANDBYS, "").replace(",", " ").split()


def _name_of(standby: str) -> str:
    return standby.partition("@")[0]


def ignored_standbys(annotations: Mapping[str, str], answers: Answers) -> list[str]:
    """The annotation's entries. A name alone is completed with the ID of the standby that it has covered."""
    covered = {_name_of(standby): standby for standby in answers.of(ANNOTATION_IGNORED_STANDBYS)}
    return [covered.get(entry, entry) for entry in _listed(annotations)]


def with_ignored_standbys(
    answers: Answers, annotations: Mapping[str, str], standbys: Iterable[str]
) -> Answers:
    """The record of requests, with the first promoted standby that each name without an ID has covered."""
    names = _listed(annotations)
    recorded = answers.of(ANNOTATION_IGNORED_STANDBYS)
    covered = {_name_of(standby): standby for standby in (*standbys, *recorded) if _name_of(standby) in names}
    if (wanted := tuple(sorted(covered.values()))) == recorded:
        return answers
    return Answers(answers.serial + 1, {**answers.values, ANNOTATION_IGNORED_STANDBYS: wanted})


def not_ignored(standbys: Sequence[str], ignored: Collection[str]) -> list[str]:
    """Filter ``standbys``, which are in the order of their promotions. A name covers only the first.

    The markers of 0.11.0 have no ID, so any entry with their name covers them.
    """
    first = {_name_of(standby): standby for standby in reversed(standbys) if "@" in standby}
    covered = {*map(_name_of, ignored), *(first.get(entry, entry) for entry in ignored)}
    return [standby for standby in standbys if standby not in covered]


def takeovers_among(clusters: Iterable[Mapping[str, Any]], viewer_uid: str) -> tuple[Takeover, ...]:
    """The promoted standbys among ``clusters``, except for the KVCluster that asks."""
    takeovers = []
    for cluster in clusters:
        metadata, status = cluster["metadata"], cluster.get("status") or {}
        follow = status.get("follow") or {}
        source_id = parse_id(follow.get("sourceClusterID"))
        if follow.get("phase") == Phase.PROMOTED and source_id and metadata["uid"] != viewer_uid:
            was_forced = (cluster["spec"].get("follow") or {}).get("promote") == "Force"
            name = f"{metadata['namespace']}/{metadata['name']}@{parse_id(status.get('clusterID')) or 0:x}"
            takeovers.append(Takeover(source_id, name, was_forced))
    return tuple(sorted(takeovers))


def source_digest(cluster_id: int) -> str:
    """A hash of the ID of a cluster that a standby has replaced.

    A restoring pod gets a list of all replaced clusters, to check whether its own former cluster is among
    them. The list covers other namespaces too, so it holds hashes to avoid disclosing their IDs.
    """
    return hashlib.sha256(b"%x" % cluster_id).hexdigest()[:16]
