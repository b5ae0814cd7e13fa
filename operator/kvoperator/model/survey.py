"""Surveys: what a folder of archives holds, found out before a cluster gets its first pod.

The operator never connects to a bucket, so a Job looks. Its finding is kept in an annotation of the
KVCluster. It therefore stays the same until a person removes it, or the spec asks another question.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from kvoperator.model.identity import Identity
from kvoperator.model.places import S3Object, VolumeFile
from kvoperator.model.pod_life import PodLife
from kvoperator.model.restore import json_object

__all__ = ["SURVEY", "Finding", "ObservedSurvey", "Survey", "findings_in", "survey_name"]

SURVEY: Final = "survey"
"""The name of the Job's container, and of the agent's command."""
_MAX_NAMES: Final = 10


def survey_name(cluster: str) -> str:
    return f"{cluster}-survey"


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """A question about one folder."""

    key: str
    """Changes with the question and with the KVCluster's uid, but not with the pod's settings."""
    folder: S3Object | VolumeFile
    flags: tuple[str, ...]
    identity: Identity
    is_target: bool
    """The cluster's own backups will go into this folder."""
    restores: bool
    """The cluster is to begin with an archive in it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    state: str = ""
    """Changes when an archive grows. A restore refuses to begin from another state."""
    living: str = ""
    """Says which archive has grown while the Job watched."""
    chosen: str = ""
    """The archive that the cluster would restore."""
    protection: frozenset[str] | None = None
    """That of its cluster; None if the archive has no record."""
    others: tuple[str, ...] = ()
    """The archives with data that the cluster would lack, newest first."""
    extents: str = ""
    """Their times and revisions, for people."""
    standbys: tuple[str, ...] = ()
    """The standbys that have taken over from the cluster whose volumes are to be adopted."""

    @property
    def is_in_the_way(self) -> bool:
        """Whether a person must decide before a new cluster may use this folder."""
        return bool(self.living or self.others)


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedSurvey:
    """The Job."""

    name: str
    uid: str
    key: str
    manifest_hash: str
    life: PodLife
    answer: Mapping[str, Any] | None
    """Of the agent, once it has succeeded."""
    problem: str
    """Why it hasn't."""


def findings_in(annotation: str) -> dict[str, Finding]:
    """The findings by the keys of their surveys. A damaged one counts as missing."""
    answers = json_object(annotation).items()
    return {key: _finding(answer) for key, answer in answers if isinstance(answer, dict)}


def _finding(answer: Mapping[str, Any]) -> Finding:
    def words(name: str) -> tuple[str, ...]:
        return tuple(str(answer.get(name, "")).split()[:_MAX_NAMES])

    return Finding(
        state=str(answer.get("state", "")),
        living=str(answer.get("living", "")),
        chosen=str(answer.get("chosen", "")),
        protection=frozenset(words("protection")) if "protection" in answer else None,
        others=words("others"),
        extents=str(answer.get("extents", "")),
        standbys=words("standbys"),
    )
