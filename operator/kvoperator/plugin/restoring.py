"""restore: creates a new KVCluster from a KVSnapshot or from an archive. No cluster is overwritten."""

from datetime import UTC, datetime
from typing import Final

import click
import yaml
from kvtools.ctl.archive_options import GENERATION
from kvtools.ctl.session import CommandFailedError
from kvtools.ctl.values import TIME

from kvoperator.model import names
from kvoperator.model.auth import root_secret_name
from kvoperator.model.status import from_timestamp
from kvoperator.plugin.advice import for_plugin
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.kubectl import CLUSTERS, SNAPSHOTS, Json, at
from kvoperator.plugin.logins import login_secret
from kvoperator.plugin.options import completing_names
from kvoperator.plugin.places import with_place
from kvoperator.plugin.session import ClusterSession, plugin_session
from kvoperator.plugin.waiting import WaitOptions, note, waits

__all__ = ["restore"]

_NOT_COPIED: Final = ("backup", "bootstrap", "follow", "hibernated", "paused", "service")
"""With these, the new cluster would not start, or would compete with the old one for a volume or a name."""
_FAILURES: Final = frozenset(
    {"RestoreFailed", "InitFailed", "SnapshotMissing", "SpecInvalid", "NameTaken", "ForeignVolume"}
)


@click.command("restore")
@click.argument("new", metavar="NEW_CLUSTER")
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
    type=click.IntRange(min=1),
    help="Raise the revision by this much, for clients that remember one, such as kube-apiserver.",
)
@click.option("--dry-run", is_flag=True, help="Print the manifest, and create nothing.")
@waits
def restore(
    new: str,
    snapshot: str | None,
    moment: int | None,
    revision: int | None,
    generation: int | None,
    place: Json | None,
    folder: str | None,
    bump_revision: int | None,
    dry_run: bool,
    wait: WaitOptions,
) -> None:
    """Create NEW_CLUSTER from a backup, with the settings of the cluster that the backup is of.

    By default, this takes the latest state in that cluster's archive, or else its last KVSnapshot. The old
    cluster stays as it is.
    """
    if sum(one is not None for one in (snapshot, moment, revision)) > 1 or (snapshot and place):
        raise click.UsageError(
            "give only one of --snapshot, --time and --revision; --from takes no --snapshot"
        )
    if bool(place) != bool(folder):
        raise click.UsageError("--from and --folder need each other")
    point: Json = {"revision": revision} if revision else {}
    if moment is not None:
        in_utc = datetime.fromtimestamp(moment / 1000, UTC)
        point["time"] = in_utc.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    session = plugin_session()
    kubectl = session.kubectl
    kubectl.keep_context()
    if not dry_run and kubectl.find(CLUSTERS, new):
        raise CommandFailedError(
            f"KVCluster {new} exists. A restore overwrites nothing, so choose a new name"
        )
    source: Cluster | None
    if place:
        source, what = (
            session.cluster if session.kvcluster else None,
            {"archive": {**place, "folder": folder}, **point},
        )
    elif snapshot:
        source, what = _of_snapshot(session, snapshot)
    else:
        source, what = session.cluster, _latest(session.cluster, point)
    if generation:
        if "archive" not in what:
            raise click.UsageError("--generation needs an archive, and this restores a KVSnapshot")
        what["archive"]["folder"] += f"/generation-{generation}"
    if source and "archive" in what and not place:
        _check_window(source.status("backup") or {}, moment, revision, generation)
    if bump_revision:
        what["bumpRevision"] = bump_revision
    spec = {**_settings(source), "bootstrap": {"restore": what}}
    metadata = {"name": new}
    if "namespace" in kubectl.options:
        metadata["namespace"] = kubectl.options["namespace"][0]
    manifest = {"apiVersion": names.API_VERSION, "kind": "KVCluster", "metadata": metadata, "spec": spec}
    if source and at(spec, "auth", "managed") and not at(spec, "tls") and not at(spec, "auth", "secretName"):
        _copy_password(source, manifest, dry_run=dry_run)
    if dry_run:
        click.echo(yaml.safe_dump(manifest, sort_keys=False), nl=False)
        return
    made = Cluster(kubectl, kubectl.create(manifest))
    note(f"Created KVCluster {made}.")
    if wait.for_cluster(made, _is_restored):
        click.echo(
            f"Restored {made}. Its clients need KVUsers of their own."
            if spec.get("auth")
            else f"Restored {made}."
        )


def _of_snapshot(session: ClusterSession, name: str) -> tuple[Cluster | None, Json]:
    snapshot = session.kubectl.find(SNAPSHOTS, name)
    if snapshot is None:
        raise CommandFailedError(f"there is no KVSnapshot {name}. To see all: kubectl get kvsnapshots -A")
    if at(snapshot, "status", "phase") == "Failed":
        raise CommandFailedError(f"KVSnapshot {name} has failed: {at(snapshot, 'status', 'message')}")
    session.kubectl.options["namespace"] = (snapshot["metadata"]["namespace"],)
    what = {"snapshotRef": {"name": name}, **_account(snapshot["spec"])}
    if session.kvcluster:
        return session.cluster, what
    live = session.kubectl.find(CLUSTERS, snapshot["spec"]["clusterRef"]["name"])
    return Cluster(session.kubectl, live) if live else None, what


def _latest(source: Cluster, point: Json) -> Json:
    if backup := source.spec.get("backup"):
        folder = source.status("backup", "folder") or str(source)
        archive = {name: one for name, one in backup["target"].items() if name != "compression"}
        return {"archive": {**archive, "folder": folder}, **point, **_account(backup)}
    if point:
        raise CommandFailedError(f"--time and --revision need an archive, and {source} has no spec.backup")
    for snapshot in reversed(source.own(SNAPSHOTS)):
        # An earlier cluster of this name may have left snapshots.
        if at(snapshot, "status", "phase") == "Succeeded" and at(
            snapshot, "status", "artifact", "clusterID"
        ) in (
            None,
            source.status("clusterID"),
        ):
            name = snapshot["metadata"]["name"]
            note(f"Using KVSnapshot {name} of {at(snapshot, 'status', 'completionTime')}.")
            return {"snapshotRef": {"name": name}, **_account(snapshot["spec"])}
    raise CommandFailedError(
        f"{source} has no spec.backup and no KVSnapshot that has succeeded. Name one with --snapshot"
    )


def _check_window(shown: Json, moment: int | None, revision: int | None, generation: int | None) -> None:
    """Say what the status knows about the point, before anything is created."""
    newest = shown.get("generation", 1)
    if generation not in (None, newest):
        return
    if moment is None and revision is None:
        if generation is None and newest > 1:
            raise CommandFailedError(
                f"the cluster has had {newest} histories, so its latest state is ambiguous. Choose one with "
                f"--generation; {newest} is the present one. "
                f"To see all: kubectl kv backup list {shown.get('location')}"
            )
        if "latestTime" in shown:
            note(f"The archive was last seen to end at {shown['latestTime']}.")
    for gap in shown.get("gaps", ()):
        # The ends are rounded outward, so the restore itself decides about their seconds.
        if moment and from_timestamp(gap["from"]) + 1 <= moment / 1000 <= from_timestamp(gap["to"]) - 1:
            raise CommandFailedError(
                f"that time is in a gap of the archive. Restore {gap['from']}, {gap['to']} or a --revision"
            )


def _account(spec: Json) -> Json:
    """The service account that wrote the backup probably has the role that reads it."""
    name = at(spec, "podTemplate", "spec", "serviceAccountName")
    return {"serviceAccountName": name} if name else {}


def _settings(source: Cluster | None) -> Json:
    if source is None:
        note(
            "The backup's cluster is gone, so the new one gets default settings. If it had authentication "
            "or much data, take another cluster's settings with -c, or edit the output of --dry-run."
        )
        return {}
    spec = {name: value for name, value in source.spec.items() if name not in _NOT_COPIED}
    if left := [f"spec.{name}" for name in ("backup", "service") if source.spec.get(name)]:
        note(f"The new cluster doesn't get {' and '.join(left)}.")
    if at(spec, "tls", "client"):
        note(
            f"The certificates of {source.name} are for its own names, so the new cluster gets managed ones."
        )
        spec["tls"] = {"managed": True, "clientAuth": spec["tls"].get("clientAuth", "Require")}
    return spec


def _copy_password(source: Cluster, manifest: Json, *, dry_run: bool) -> None:
    """Without a certificate, the operator gets into the restored data only with the old password."""
    name = root_secret_name(manifest["metadata"]["name"])
    if dry_run:
        note(f"Before you apply this, copy the Secret {login_secret(source)} to {name}.")
        return
    source.kubectl.create(manifest, "--dry-run=server")  # leave no Secret behind if the cluster is refused
    old = source.kubectl.find("secrets", login_secret(source) or "")
    if old and not source.kubectl.find("secrets", name):
        source.kubectl.create(
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": old["data"]}
        )


def _is_restored(cluster: Cluster) -> bool:
    if cluster.reason in _FAILURES:
        raise CommandFailedError(
            f"the restore has failed: {for_plugin(cluster.condition('Ready').get('message', ''))}\n"
            f"KVCluster {cluster} stays, and goes on once the cause is corrected. "
            f"To change it: kubectl edit kvcluster {cluster.name} -n {cluster.namespace}"
        )
    return cluster.is_settled
