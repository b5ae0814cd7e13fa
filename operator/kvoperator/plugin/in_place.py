"""restore --in-place. The plugin writes one annotation, and then only watches."""

import json
import time
from typing import Final

import click
from kvtools.backup.catalog import time_text
from kvtools.ctl.session import CommandFailedError
from kvtools.output.stdout import write_line

from kvoperator.manifests.metadata import short_hash
from kvoperator.model.advice import as_word
from kvoperator.model.conditions import ConditionType
from kvoperator.model.names import ANNOTATION_RESTORE
from kvoperator.model.reading import SpecError
from kvoperator.model.restore import Phase, before_archive, parse_request
from kvoperator.model.status import from_timestamp
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.kubectl import Json
from kvoperator.plugin.restore_point import check_point, planned_archive, with_age
from kvoperator.plugin.waiting import WaitOptions, confirm, note, require_operator

__all__ = ["restore_in_place"]

_REQUEST_TTL_S: Final = 900
"""How long a restore request stays valid.

The request must survive an operator restart. But it must also expire, or an operator that comes back much
later would start a restore that nobody expects.
"""


def restore_in_place(cluster: Cluster, fields: Json, wait: WaitOptions, *, yes: bool, dry_run: bool) -> None:
    """Request the restore and wait for it. ``fields`` are the request's fields that the user has chosen."""
    _check(cluster, fields)
    if dry_run:
        write_line(f"{ANNOTATION_RESTORE}: '{_request(cluster, fields)}'")
        return
    users = "are rolled back too" if fields.get("allowEarlierUsers") else "stay as they are now"
    consequence = (
        "all members stop, the present state is saved in the archive, and all keys and leases are rolled "
        f"back. Users and roles {users}. The cluster gets a new ID, so any standbys stop following; their "
        "condition Following says how to copy the data again."
    )
    confirm(cluster, consequence, yes=yes)
    request = _request(cluster, fields)
    cluster.annotate(ANNOTATION_RESTORE, request)
    if done := wait.for_cluster(cluster, lambda latest: _is_done(latest, request)):
        restore = done.status("restore")
        write_line(
            f"Restored {done} at revision {restore['revision']}. Its data is as of "
            f"{with_age(restore['time'])}."
        )
        undo = done.command(f"restore {done.name} --in-place --archive {as_word(restore['savedArchive'])}")
        note(f"The former state, revision {restore['savedRevision']}, is saved. To return to it: {undo}")


def _request(cluster: Cluster, fields: Json) -> str:
    expires = time_text(int(1000 * (time.time() + _REQUEST_TTL_S)))
    return json.dumps({"clusterID": cluster.status("clusterID"), "expires": expires, **fields})


def _check(cluster: Cluster, fields: Json) -> None:
    require_operator(cluster)
    if not (cluster.spec.get("backup") and cluster.status("clusterID")):
        raise CommandFailedError(f"--in-place needs the archive of spec.backup, and {cluster} has none")
    if cluster.status("restore", "phase") not in (None, Phase.RESTORED, Phase.FAILED):
        command = cluster.command(f"status {cluster.name}")
        raise CommandFailedError(f"a restore of {cluster} is under way. To see its progress: {command}")
    try:
        parse_request(_request(cluster, fields))
    except SpecError as error:
        raise click.UsageError(f"the {error}") from None
    if from_timestamp(fields.get("time")) > time.time():
        raise CommandFailedError(f"{fields['time']} is in the future")
    if "archive" not in fields:
        check_point(cluster, fields, None)
    has_other_histories = (
        "archive" in fields or cluster.status("restore", "revision") or cluster.status("backup", "generation")
    )
    is_planned = planned_archive(cluster, fields, fields.get("archive")) is not None
    problem = before_archive(cluster.status("backup") or {}, fields.get("time"), fields.get("revision"))
    if problem and not (is_planned or has_other_histories):
        raise CommandFailedError(f"{problem}. If a former cluster's archive has it, name that with --archive")


def _is_done(cluster: Cluster, request: str) -> bool:
    restore = cluster.status("restore") or {}
    if restore.get("request") != short_hash(request):
        if cluster.annotation(ANNOTATION_RESTORE) != request:
            raise CommandFailedError(
                "somebody has removed or changed the request. If the operator saw it first, the restore "
                f"continues: {cluster.command(f'status {cluster.name}')}"
            )
        return False
    if restore["phase"] == Phase.FAILED:
        raise CommandFailedError(f"{cluster} was not restored: {restore.get('error')}")
    # Also wait for the first backup under the new cluster ID. If the volumes were lost before then, the
    # newest archive would still hold the data from before this restore.
    is_new_archive = str(cluster.status("backup", "folder")).endswith(f"/{cluster.status('clusterID')}")
    is_backed_up = is_new_archive and cluster.holds(ConditionType.BACKUP_READY)
    return restore["phase"] == Phase.RESTORED and cluster.is_settled and is_backed_up
