"""The command `backup`: its subcommand `now`, and the subcommands of `kvctl backup`."""

from contextlib import suppress

import click
from click.shell_completion import CompletionItem
from kvtools.ctl.backup import backup as kvctl_backup
from kvtools.ctl.commands import LazyGroup
from kvtools.ctl.rollback import undelete
from kvtools.ctl.session import CommandFailedError
from kvtools.output.go_text import size
from kvtools.output.stdout import write_line

from kvoperator.model import names
from kvoperator.model.consent import consent_for_snapshot
from kvoperator.model.names import ALLOW_SNAPSHOTS
from kvoperator.model.reading import SpecError
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.commands import as_quoted
from kvoperator.plugin.in_archiver import with_own_archive
from kvoperator.plugin.kubectl import SNAPSHOTS, Json, KubectlError, at
from kvoperator.plugin.options import CLUSTER_ARGUMENT
from kvoperator.plugin.places import with_place
from kvoperator.plugin.requests import check_not_reverted, new_token
from kvoperator.plugin.session import plugin_session
from kvoperator.plugin.waiting import WaitOptions, note, require_operator, waits

__all__ = ["backup"]


@click.command("now")
@CLUSTER_ARGUMENT
@with_place("--to", "Create a KVSnapshot with this target")
@click.option("--name", "snapshot_name", metavar="NAME", help="Name of the KVSnapshot.  [default: a new one]")
@waits
def now(name: str | None, place: Json | None, snapshot_name: str | None, wait: WaitOptions) -> None:
    """Take a backup now, and wait until it is stored.

    Without --to, it goes into the archive of spec.backup. If the cluster has none, it becomes a KVSnapshot
    with the settings of the last one that succeeded. With --to, the key is by default that of spec.backup.
    """
    cluster = plugin_session().choose(name)
    if place is None and cluster.spec.get("backup"):
        if snapshot_name:
            raise click.UsageError("--name needs --to: backups in the archive have no names")
        _back_up_to_archive(cluster, wait)
        return
    if cluster.spec.get("hibernated"):
        require_operator(cluster)  # always raises here, and says how to wake the cluster
    if place:
        _allow_target(cluster, place)
    spec = {"target": place} if place else _last_settings(cluster)
    metadata = {"name": snapshot_name} if snapshot_name else {"generateName": f"{cluster.name}-"}
    manifest = {"apiVersion": names.API_VERSION, "kind": "KVSnapshot", "metadata": metadata}
    created = cluster.kubectl.create({**manifest, "spec": {**spec, "clusterRef": {"name": cluster.name}}})
    _await_snapshot(cluster, created["metadata"]["name"], wait)


def _allow_target(cluster: Cluster, place: Json) -> None:
    """Annotate the KVCluster to allow snapshots to this target.

    If the user lacks the permission, the KVSnapshot's status will say what is missing.
    """
    with suppress(SpecError, KubectlError):
        if missing := consent_for_snapshot(cluster.live, {"target": place}):
            cluster.annotate(ALLOW_SNAPSHOTS, missing.value)
            note(f"{cluster} now allows snapshots with {', '.join(missing.entries)}.")


def _last_settings(cluster: Cluster) -> Json:
    for snapshot in reversed(cluster.own(SNAPSHOTS)):
        if at(snapshot, "status", "phase") == "Succeeded":
            note(f"Using the settings of KVSnapshot {snapshot['metadata']['name']}.")
            return dict(snapshot["spec"])
    raise CommandFailedError(
        f"{cluster} has no spec.backup and no earlier KVSnapshot. Say where to store the backup, "
        "for example with --to pvc://NAME or --to s3://BUCKET"
    )


def _await_snapshot(cluster: Cluster, name: str, wait: WaitOptions) -> None:
    status: Json = {}

    def poll() -> tuple[bool, str]:
        live = cluster.kubectl.find(SNAPSHOTS, name)
        if live is None:
            raise CommandFailedError(f"KVSnapshot {name} was deleted")
        status.update({"message": "", **(live.get("status") or {})})
        if status.get("phase") == "Failed":
            raise CommandFailedError(f"KVSnapshot {name} has failed: {as_quoted(status['message'])}")
        state = ": ".join(filter(None, (status.get("phase"), status["message"])))
        return status.get("phase") == "Succeeded", state or "waiting for the operator"

    if wait.until(
        poll, afterwards="To see its progress: " + cluster.kubectl_command(f"get kvsnapshot {name}")
    ):
        file = status.get("artifact") or {}
        write_line(f"KVSnapshot {name} has revision {file.get('revision')}, in {size(file.get('bytes', 0))}:")
        write_line(str(file.get("uri")))


def _back_up_to_archive(cluster: Cluster, wait: WaitOptions) -> None:
    require_operator(cluster)
    token = new_token()
    cluster.annotate(names.ANNOTATION_BACKUP_NOW, token)
    earlier_messages = {cluster.condition("BackupReady").get("message")}

    def is_done(latest: Cluster) -> bool:
        # If somebody has requested another backup meanwhile, that later backup satisfies this request too.
        answered = latest.status("backup", "lastRequest")
        if answered == token:
            return True
        check_not_reverted(cluster, latest, names.ANNOTATION_BACKUP_NOW, token)
        if answered and answered == latest.annotation(names.ANNOTATION_BACKUP_NOW):
            return True
        health = latest.condition("BackupReady")
        if not latest.spec.get("backup"):
            raise CommandFailedError(f"somebody has removed spec.backup from {latest}")
        if health.get("reason") == "BackupFailing" and health.get("message") not in earlier_messages:
            raise CommandFailedError(
                f"the backup has failed, and will be tried again: {as_quoted(health.get('message'))}"
            )
        return False

    if cluster.condition("BackupReady").get("status") == "False":
        note(f"Backups have a problem: {as_quoted(cluster.condition('BackupReady').get('message'))}")
    if done := wait.for_cluster(cluster, is_done):
        write_line(f"The archive has revision {done.status('backup', 'lastSuccessRevision')}:")
        write_line(str(done.status("backup", "location")))


class _Backup(LazyGroup):
    """A group that defaults to ``now`` unless the first argument is exactly a subcommand's name."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not ctx.resilient_parsing and not self.make_parser(ctx).parse_args(list(args))[1]:
            args = [*args, "now"]  # there are only options such as -n
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] in self.commands:
            return args[0], self.commands[args[0]], args[1:]
        return "now", self.commands["now"], args

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        if incomplete.startswith("-"):
            return self.commands["now"].shell_complete(ctx, incomplete)
        return [*super().shell_complete(ctx, incomplete), *now.params[0].shell_complete(ctx, incomplete)]


backup = _Backup(
    "backup",
    commands={
        **kvctl_backup.commands,
        "now": now,
        "list": with_own_archive(kvctl_backup.commands["list"], "backup", "list"),
        "undelete": with_own_archive(undelete, "backup", "undelete"),
    },
    context_settings={"ignore_unknown_options": True},
    subcommand_metavar="[CLUSTER] | COMMAND [ARGS]...",
    help="Take a backup now: `backup` is short for `backup now`.\n\n"
    "The other commands are kvctl's. With a URL, they run on this machine, which must reach the archive.",
)
