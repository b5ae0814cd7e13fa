"""restore: creates a new KVCluster from a KVSnapshot or from an archive. For --in-place, see `in_place`."""

from contextlib import suppress
from typing import Final

import click
import yaml
from kvtools.ctl.archive_options import GENERATION
from kvtools.ctl.session import CommandFailedError
from kvtools.ctl.values import TIME
from kvtools.output.stdout import write_line

from kvoperator.model import names
from kvoperator.model.restore import RESTORE_CONTAINER, Failure, before_archive, json_object
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.commands import as_quoted, with_context
from kvoperator.plugin.in_place import restore_in_place
from kvoperator.plugin.kubectl import CLUSTERS, SNAPSHOTS, Json, Kubectl, KubectlError, at
from kvoperator.plugin.logins import login_secret
from kvoperator.plugin.options import completing_names
from kvoperator.plugin.places import with_place
from kvoperator.plugin.restore_identity import identity_fields
from kvoperator.plugin.restore_point import check_point, planned_archive, point_of, with_age
from kvoperator.plugin.session import ClusterSession, plugin_session
from kvoperator.plugin.waiting import YES, WaitOptions, note, waits

__all__ = ["restore"]

_NOT_COPIED: Final = ("backup", "bootstrap", "follow", "hibernated", "paused", "service")
"""Spec fields that the new cluster doesn't inherit.

With them, it would not start, or would compete with the old cluster for a volume or a name.
"""
_FAILURES: Final = frozenset(
    {"RestoreFailed", "InitFailed", "SnapshotMissing", "SpecInvalid", "NameTaken", "ForeignVolume"}
)


@click.command("restore")
@click.argument("new", metavar="CLUSTER")
@click.option("--in-place", is_flag=True, help="Roll back CLUSTER itself, after saving its current state.")
@click.option("--archive", metavar="CLUSTERID", help="With --in-place: restore from this former cluster.")
@click.option(
    "--snapshot", metavar="NAME", help="Restore this KVSnapshot.", shell_complete=completing_names(SNAPSHOTS)
)
@click.option(
    "--time",
    "moment",
    type=TIME,
    help="Restore this time from the archive, such as 14:02 (local time) or 2026-12-24T14:02:00Z.",
)
@click.option("--revision", type=click.IntRange(min=1), help="Restore this revision from the archive.")
@GENERATION
@with_place("--from", "For a cluster that is gone, the target that its spec.backup had")
@click.option("--folder", metavar="NAMESPACE/CLUSTER", help="With --from: whose archive to restore.")
@click.option(
    "--bump-revision",
    type=click.IntRange(min=0),
    help="Raise the revision by this much. 0 keeps the history, but uses revisions again."
    "  [default: above all earlier restores]",
)
@click.option(
    "--allow-earlier-users",
    is_flag=True,
    help="Accept users whose access may have been revoked. With --in-place: roll back users and roles too.",
)
@click.option("--dry-run", is_flag=True, help="Print the manifest or the request, and change nothing.")
@YES
@waits
def restore(
    new: str,
    in_place: bool,
    archive: str | None,
    snapshot: str | None,
    moment: int | None,
    revision: int | None,
    generation: int | None,
    place: Json | None,
    folder: str | None,
    bump_revision: int | None,
    allow_earlier_users: bool,
    dry_run: bool,
    yes: bool,
    wait: WaitOptions,
) -> None:
    """Create CLUSTER from a backup, with the settings of the cluster that the backup is of.

    By default, this takes the latest state in that cluster's archive, or else its last KVSnapshot. The old
    cluster stays as it is. With --in-place, CLUSTER exists, and keeps its Service, users and Secrets.
    """
    if sum(option is not None for option in (snapshot, moment, revision)) > 1 or (snapshot and place):
        raise click.UsageError(
            "give only one of --snapshot, --time and --revision; --from takes no --snapshot"
        )
    if bool(place) != bool(folder):
        raise click.UsageError("--from and --folder need each other")
    session = plugin_session()
    point = point_of(moment, revision)
    users = {"allowEarlierUsers": True} if allow_earlier_users else {}
    if in_place:
        if snapshot or place or bump_revision is not None:
            raise click.UsageError("--in-place takes no --snapshot, --from or --bump-revision")
        cluster = session.choose(new)
        if generation:
            archive = f"{archive or cluster.status('clusterID')}/generation-{generation}"
        chosen = {"archive": archive} if archive else {}
        restore_in_place(cluster, {**point, **chosen, **users}, wait, yes=yes, dry_run=dry_run)
        return
    if archive:
        raise click.UsageError("--archive needs --in-place")
    kubectl = session.kubectl
    kubectl.pin_context()
    if not dry_run and kubectl.find(CLUSTERS, new):
        raise CommandFailedError(
            f"KVCluster {new} exists. A restore overwrites nothing, so choose a new name, or add --in-place"
        )
    source: Cluster | None
    if place:
        source = session.cluster if session.kvcluster else None
        restore_spec = {"archive": {**place, "folder": folder}, **point}
    elif snapshot:
        source, restore_spec = _snapshot_source(session, snapshot)
    else:
        source = session.cluster
        restore_spec = _default_restore_spec(session.cluster, point)
    if (generation or users) and "archive" not in restore_spec:
        raise click.UsageError("--generation and --allow-earlier-users need an archive, not a KVSnapshot")
    if generation:
        restore_spec["archive"]["folder"] += f"/generation-{generation}"
    if source and "archive" in restore_spec and not place:
        check_point(source, point, generation)
        if point and not generation:
            restore_spec["archive"]["folder"] = (
                _folder_containing(source, point) or restore_spec["archive"]["folder"]
            )
    restore_spec |= identity_fields(kubectl, source, restore_spec)
    if bump_revision is not None:
        restore_spec["bumpRevision"] = bump_revision
    _create(
        kubectl,
        new,
        {**_inherited_spec(source), "bootstrap": {"restore": restore_spec | users}},
        wait,
        dry_run=dry_run,
    )


def _folder_containing(source: Cluster, point: Json) -> str | None:
    """The archive folder that contains the point, which may be a predecessor's; None for the default.

    If the planner can't be asked and the point may predate the current archive, return the parent folder,
    so that the restore searches all archives.
    """
    if name := planned_archive(source, point, None):
        return f"{source}/{name}"
    backup = source.status("backup") or {}
    may_be_earlier = "predecessors" in backup or before_archive(backup, point.get("time"), None)
    return str(source) if may_be_earlier and "time" in point else None


def _create(kubectl: Kubectl, new: str, spec: Json, wait: WaitOptions, *, dry_run: bool) -> None:
    metadata = {"name": new}
    if "namespace" in kubectl.options:
        metadata["namespace"] = kubectl.options["namespace"][0]
    manifest = {"apiVersion": names.API_VERSION, "kind": "KVCluster", "metadata": metadata, "spec": spec}
    if dry_run:
        click.echo(yaml.safe_dump(manifest, sort_keys=False), nl=False)
        return
    created = Cluster(kubectl, kubectl.create(manifest))
    note(f"Created KVCluster {created}.")
    if done := wait.for_cluster(created, _RestoreWatcher().is_restored):
        if moment := done.status("restore", "time"):
            note(f"Its data is as of {with_age(moment)}.")
        users = " Its clients need KVUsers of their own." if login_secret(done) else ""
        write_line(f"Restored {created}.{users}")


def _snapshot_source(session: ClusterSession, name: str) -> tuple[Cluster | None, Json]:
    snapshot = session.kubectl.find(SNAPSHOTS, name)
    if snapshot is None:
        raise CommandFailedError(
            f"there is no KVSnapshot {name}. To see all: {with_context('kubectl get kvsnapshots -A')}"
        )
    if at(snapshot, "status", "phase") == "Failed":
        raise CommandFailedError(
            f"KVSnapshot {name} has failed: {as_quoted(at(snapshot, 'status', 'message'))}"
        )
    session.kubectl.options["namespace"] = (snapshot["metadata"]["namespace"],)
    restore_spec = _snapshot_ref(snapshot)
    if session.kvcluster:
        return session.cluster, restore_spec
    live = session.kubectl.find(CLUSTERS, snapshot["spec"]["clusterRef"]["name"])
    return Cluster(session.kubectl, live) if live else None, restore_spec


def _default_restore_spec(source: Cluster, point: Json) -> Json:
    if backup := source.spec.get("backup"):
        folder = source.status("backup", "folder") or str(source)
        archive = {name: value for name, value in backup["target"].items() if name != "compression"}
        return {"archive": {**archive, "folder": folder}, **point}
    if point:
        raise CommandFailedError(f"--time and --revision need an archive, and {source} has no spec.backup")
    for snapshot in reversed(source.own(SNAPSHOTS)):
        # An earlier cluster of this name may have left snapshots.
        is_own = at(snapshot, "status", "artifact", "clusterID") in (None, source.status("clusterID"))
        if is_own and at(snapshot, "status", "phase") == "Succeeded":
            return _snapshot_ref(snapshot)
    raise CommandFailedError(
        f"{source} has no spec.backup and no KVSnapshot that has succeeded. Name one with --snapshot"
    )


def _snapshot_ref(snapshot: Json) -> Json:
    name = snapshot["metadata"]["name"]
    taken = at(snapshot, "status", "completionTime")
    note(f"Using KVSnapshot {name}{f' of {with_age(taken)}' if taken else ''}.")
    return {"snapshotRef": {"name": name}}


def _inherited_spec(source: Cluster | None) -> Json:
    if source is None:
        note(
            "The backup's cluster is gone, so the new one gets default settings, with TLS and a login. "
            "If it had much data, take another cluster's settings with -c, or edit the output of --dry-run."
        )
        return {}
    spec = {name: value for name, value in source.spec.items() if name not in _NOT_COPIED}
    if omitted := [f"spec.{name}" for name in ("backup", "service") if source.spec.get(name)]:
        note(f"The new cluster doesn't get {' and '.join(omitted)}.")
    for section in ("tls", "auth"):
        spec[section] = spec.get(section) or {"managed": False}  # a new cluster would get both
    if at(spec, "tls", "client"):
        note(
            f"The certificates of {source.name} are for its own names, so the new cluster gets managed ones."
        )
        spec["tls"] = {"managed": True, "clientAuth": spec["tls"].get("clientAuth", "Require")}
    return spec


class _RestoreWatcher:
    """Polls a new cluster's restore, prints its log, and sets `spec.auth.managed` if the backup needs it."""

    def __init__(self) -> None:
        self._printed_lines: set[str] = set()
        self._has_added_auth = False

    def is_restored(self, cluster: Cluster) -> bool:
        if not cluster.status("clusterID"):
            self._relay_log(cluster)
        if cluster.status("restore", "code") == Failure.NEEDS_AUTH:
            if not at(cluster.spec, "auth", "managed") and not at(cluster.spec, "auth", "secretName"):
                note("The backup has authentication on, so the cluster gets spec.auth.managed.")
                cluster.patch({"spec": {"auth": {"managed": True}}})
                self._has_added_auth = True
            if self._has_added_auth:
                return False
        if cluster.reason in _FAILURES:
            raise CommandFailedError(
                f"the restore has failed: {as_quoted(cluster.condition('Ready').get('message', ''))}\n"
                f"KVCluster {cluster} stays, and continues once the cause is corrected. "
                f"To change it: {cluster.kubectl_command(f'edit kvcluster {cluster.name}')}"
            )
        return cluster.is_settled

    def _relay_log(self, cluster: Cluster) -> None:
        """Print new lines of the restore agent's log.

        Only the agent can read the archive, so only its log has the restore point's age and any warnings.
        """
        with suppress(KubectlError):
            log = cluster.kubectl.run("logs", names.pod_name(cluster.name, 0), "-c", RESTORE_CONTAINER)
            for line in log.splitlines():
                if line not in self._printed_lines and not json_object(line):
                    self._printed_lines.add(line)
                    note(f"  {line}")
