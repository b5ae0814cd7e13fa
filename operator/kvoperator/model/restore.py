"""Restores in place: the request, its progress, and the restore agent's inputs and results."""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final

from kvoperator.model.places import read_point, read_time
from kvoperator.model.reading import Reader, SpecError
from kvoperator.model.status import from_timestamp

__all__ = [
    "ACCESS",
    "BEGINS_EMPTY",
    "DISCARD_CONTAINER",
    "FINAL_FAILURES",
    "HOLD_CONTAINER",
    "INIT_CONTAINERS",
    "RESTORE_CONTAINER",
    "SWAP_CONTAINER",
    "Access",
    "Failure",
    "Phase",
    "Progress",
    "RestoreRequest",
    "RestoreRun",
    "age_text",
    "before_archive",
    "check_archive_name",
    "in_gap",
    "json_object",
    "parse_progress",
    "parse_request",
]

RESTORE_CONTAINER: Final = "restore"
HOLD_CONTAINER: Final = "restore-hold"
"""The init container that sleeps, to keep the member from starting while a restore is prepared."""
SWAP_CONTAINER: Final = "restore-swap"
DISCARD_CONTAINER: Final = "restore-discard"
INIT_CONTAINERS: Final = (RESTORE_CONTAINER, HOLD_CONTAINER, SWAP_CONTAINER, DISCARD_CONTAINER)
BEGINS_EMPTY: Final = "beginsEmpty"
"""In the agent's answer: `autoRestore` has found no archive."""
ACCESS: Final = "KVOPERATOR_ACCESS"
"""The environment variable that holds the `Access`."""


class Access(StrEnum):
    """How the operator will authenticate to the restored cluster. Unset if it uses only a certificate."""

    MANAGED = "managed"
    LOGIN = "login"
    NONE = "none"


class Failure(StrEnum):
    """The agent's error codes that the operator or the plugin acts on."""

    NEEDS_AUTH = "NeedsAuth"
    STILL_WRITTEN = "StillWritten"
    HAS_DATA = "HasData"
    NO_SPACE = "NoSpace"


FINAL_FAILURES: Final = (Failure.HAS_DATA, Failure.STILL_WRITTEN)
"""After these, an automatic restore is not tried again."""


class Phase(StrEnum):
    """The phases of a restore in place. `cluster.plan.modes.restoring` describes each."""

    GATHERING = "Gathering"
    STOPPING = "Stopping"
    PREPARING = "Preparing"
    SWAPPING = "Swapping"
    RESTORED = "Restored"
    FAILED = "Failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreRequest:
    """A request to restore in place.

    The cluster ID and the expiry keep it from running again if it stays in Git or in a backup.
    """

    cluster_id: str
    expires: str
    time: str | None = None
    revision: int | None = None
    archive: str | None = None
    allows_earlier_users: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """The state of a restore in place. An annotation on the first volume claim stores it."""

    request: str
    """The annotation's text. It is empty if `backup.autoRestore` has begun the restore."""
    former_id: str
    phase: Phase
    since_s: int
    result: Mapping[str, Any] = field(default_factory=dict)

    @property
    def is_active(self) -> bool:
        return self.phase not in (Phase.RESTORED, Phase.FAILED)

    @property
    def new_id(self) -> str:
        return str(self.result.get("clusterID", ""))

    def encode(self) -> str:
        fields = {"request": self.request, "formerID": self.former_id, "since": self.since_s}
        return json.dumps({**fields, "phase": self.phase, "result": self.result}, sort_keys=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreRun:
    """The state of a restore as observed on one pod."""

    step: str = ""
    is_running: bool = False
    result: Mapping[str, Any] = field(default_factory=dict)
    """The agent's last answer. After a failure it has ``error``."""


def json_object(text: str) -> dict[str, Any]:
    """Empty if the text is not a JSON object."""
    try:
        value = json.loads(text)
    except (ValueError, RecursionError):
        return {}
    return value if isinstance(value, dict) else {}


def parse_request(text: str) -> RestoreRequest:
    """Parse the annotation that asks for a restore. Raises SpecError."""
    if not (fields := json_object(text)):
        raise SpecError("request", None, "a JSON object with clusterID and expires")
    reader = Reader(fields, "request")
    time, revision = read_point(reader)
    archive = reader.text("archive")
    request = RestoreRequest(
        cluster_id=reader.required_text("clusterID"),
        expires=read_time(reader, "expires") or reader.required_text("expires"),
        time=time,
        revision=revision,
        archive=archive and check_archive_name(reader.path("archive"), archive),
        allows_earlier_users=reader.boolean("allowEarlierUsers", False),
    )
    reader.reject_unknown_fields()
    if not (time or revision or archive):
        raise SpecError("request", None, "given a time, a revision or an archive")
    return request


def parse_progress(text: str | None) -> Progress | None:
    """None if the text is missing or invalid."""
    if not text:
        return None
    fields = json_object(text)
    try:
        if fields["request"] != "":
            parse_request(fields["request"])
        return Progress(
            request=fields["request"],
            former_id=str(fields["formerID"]),
            phase=Phase(fields["phase"]),
            since_s=int(fields["since"]),
            result=dict(fields["result"]),
        )
    except (KeyError, TypeError, ValueError):
        return None


def before_archive(backup: Mapping[str, Any], time: str | None, revision: int | None) -> str:
    """An error message if the point is older than the archive in `status.backup`; otherwise ""."""
    # Allow one second of slack, because the status rounds earliestTime up.
    if time and from_timestamp(time) + 1 < from_timestamp(backup.get("earliestTime")):
        return f"the archive begins later, at {backup['earliestTime']}"
    if revision and revision < backup.get("earliestRevision", 0):
        return f"the archive begins later, at revision {backup['earliestRevision']}"
    return ""


def in_gap(backup: Mapping[str, Any], time: str | None) -> str:
    """An error message if the time falls into a gap that `status.backup` lists; otherwise ""."""
    for gap in backup.get("gaps", ()):
        # The status widens each gap to whole seconds, so a time in its first or last second may still be
        # restorable. Accept such a time here; the restore agent checks it exactly.
        if from_timestamp(gap["from"]) + 1 <= from_timestamp(time) <= from_timestamp(gap["to"]) - 1:
            return f"that time is in a gap of the archive. Restore {gap['from']}, {gap['to']} or a revision"
    return ""


def check_archive_name(path: str, name: object) -> str:
    if not isinstance(name, str) or not re.fullmatch(r"\w[\w.-]*(/generation-[1-9]\d*)?", name, re.ASCII):
        raise SpecError(path, name, "a name below NAMESPACE/NAME: CLUSTERID or CLUSTERID/generation-N")
    return name


def age_text(seconds: float) -> str:
    for unit, length_s in (("days", 86400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * length_s:
            return f"{seconds / length_s:.0f} {unit}"
    return f"{max(seconds, 0):.0f} s"
