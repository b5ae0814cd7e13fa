"""`spec.backup` of a KVCluster, and the names of the archiver, the pod that writes the backups.

A proof is a trial restore that verifies the backups.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from kvtools.backup.schedule import NICKNAMES, Schedule

from kvoperator.model.places import S3Object, VolumeFile, read_folder
from kvoperator.model.reading import Reader, SpecError
from kvoperator.model.restore import check_archive_name

__all__ = [
    "ARCHIVER_CONTAINER",
    "ARCHIVER_PORT",
    "LAST_PROOF",
    "MORE_AUTHORITIES",
    "BackupSpec",
    "archiver_name",
    "read_backup",
]

ARCHIVER_CONTAINER: Final = "archiver"
ARCHIVER_PORT: Final = 2382
LAST_PROOF: Final = "KVOPERATOR_LAST_PROOF"
"""The archiver's environment variable with the time of the last proof."""
MORE_AUTHORITIES: Final = "KVOPERATOR_AUTHORITIES"
"""The archiver's environment variable with extra CAs to trust while the members change certificates."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSpec:
    target: S3Object | VolumeFile
    """The top folder. Each cluster has its own subfolder in it."""
    schedule: str
    time_zone: str = "UTC"
    is_continuous: bool = False
    has_auto_restore: bool = False
    ignored_archives: tuple[str, ...] = ()
    keep_count: int | None = None
    keep_days: int | None = None
    proves: bool = True
    proof_schedule: str | None = None
    """None means after each snapshot."""
    proof_storage_class: str | None = None
    service_account: str | None = None
    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    resources: Mapping[str, Mapping[str, str]] = field(default_factory=dict)


def archiver_name(cluster: str) -> str:
    """The name of the archiver's StatefulSet and NetworkPolicy."""
    return f"{cluster}-archiver"


def read_backup(
    reader: Reader,
    labels: Mapping[str, str],
    annotations: Mapping[str, str],
    resources: Mapping[str, Mapping[str, str]],
) -> BackupSpec:
    """Read ``spec.backup``. The caller has already parsed the pod's labels, annotations and resources."""
    retention, proof = reader.section("retention"), reader.section("proof")
    zone = reader.text("timeZone") or "UTC"
    try:
        Schedule("* * * * *", zone)
    except ValueError:
        raise SpecError(reader.path("timeZone"), zone, "a time zone such as Europe/Berlin") from None
    if reader.boolean("autoRestore", False) and not reader.boolean("continuous", False):
        raise SpecError(reader.path("autoRestore"), True, "set together with continuous")
    ignored = (
        check_archive_name(reader.path("ignoredArchives"), name) for name in reader.values("ignoredArchives")
    )
    return BackupSpec(
        target=read_folder(reader.section("target")),
        schedule=_schedule(reader) or NICKNAMES["@daily"],
        time_zone=zone,
        is_continuous=reader.boolean("continuous", False),
        has_auto_restore=reader.boolean("autoRestore", False),
        ignored_archives=tuple(ignored),
        keep_count=_positive(retention, "count"),
        keep_days=_positive(retention, "days"),
        proves=proof.boolean("enabled", True),
        proof_schedule=_schedule(proof),
        proof_storage_class=proof.text("storageClassName"),
        service_account=reader.section("podTemplate").section("spec").text("serviceAccountName"),
        labels=labels,
        annotations=annotations,
        resources=resources,
    )


def _schedule(reader: Reader) -> str | None:
    if (text := reader.text("schedule")) is None:
        return None
    expression = NICKNAMES.get(text, text)
    error = SpecError(reader.path("schedule"), text, "five cron fields that match a day, such as '0 3 * * *'")
    # The cron library would interpret a sixth field as seconds.
    if len(expression.split()) != 5:
        raise error
    try:
        Schedule(expression)
    except ValueError:
        raise error from None
    return expression


def _positive(reader: Reader, name: str) -> int | None:
    number = reader.optional_integer(name)
    if number is not None and number < 1:
        raise SpecError(reader.path(name), number, "at least 1")
    return number
