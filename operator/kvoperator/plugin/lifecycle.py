"""hibernate, wake, restart, retry-upgrade and promote: the requests about a whole cluster."""

from datetime import UTC, datetime

import click
from kvclient.cli.session import CommandFailedError

from kvoperator.model import names
from kvoperator.model.upgrade import ANNOTATION_RETRY, UpgradePhase
from kvoperator.plugin.cluster import Cluster, is_pod_ready
from kvoperator.plugin.kubectl import at
from kvoperator.plugin.options import CLUSTER_ARGUMENT
from kvoperator.plugin.session import plugin_session
from kvoperator.plugin.waiting import YES, Patience, confirm, require_operator, waits

__all__ = ["hibernate", "new_token", "promote", "restart", "retry_upgrade", "wake"]

_FAILED = (UpgradePhase.REFUSED, UpgradePhase.ROLLED_BACK)


def new_token() -> str:
    """A value for an annotation that only has to change."""
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


@click.command("hibernate")
@CLUSTER_ARGUMENT
@YES
@waits
def hibernate(name: str | None, yes: bool, patience: Patience) -> None:
    """Stop all pods, and keep the volumes. The cluster serves no client until you wake it."""
    cluster = plugin_session().choose(name)
    require_operator(cluster, may_sleep=True)
    if not cluster.spec.get("hibernated"):
        confirm(
            cluster, "this stops all members, and clients lose their connections. The data stays.", yes=yes
        )
        cluster.patch({"spec": {"hibernated": True}})
    if patience.for_cluster(cluster, lambda now: now.is_observed and now.holds("Hibernated")):
        click.echo(f"{cluster} is hibernated. To wake it: {cluster.command(f'wake {cluster.name}')}")


@click.command("wake")
@CLUSTER_ARGUMENT
@waits
def wake(name: str | None, patience: Patience) -> None:
    """Start the members of a hibernated cluster, and wait until it serves."""
    cluster = plugin_session().choose(name)
    require_operator(cluster, may_sleep=True)
    if cluster.spec.get("hibernated"):
        cluster.patch({"spec": {"hibernated": None}})
    # The quorum is there before the client Service has a ready pod to send clients to.
    if patience.for_cluster(
        cluster, lambda now: now.is_observed and now.holds("Available") and bool(now.status("readyReplicas"))
    ):
        click.echo(f"{cluster} is awake, and serves.")


@click.command("restart")
@CLUSTER_ARGUMENT
@YES
@waits
def restart(name: str | None, yes: bool, patience: Patience) -> None:
    """Restart the members, one at a time. The leader comes last."""
    cluster = plugin_session().choose(name)
    require_operator(cluster)
    if len(cluster.members) == 1:
        confirm(cluster, "it has one member, so it doesn't serve during the restart.", yes=yes)
    old = {pod["metadata"]["uid"] for pod in cluster.pods().values()}
    cluster.annotate(names.ANNOTATION_RESTARTED_AT, new_token())

    def is_done(now: Cluster) -> bool:
        if not now.is_settled:
            return False
        pods = now.pods().values()
        are_new = all(is_pod_ready(pod) and pod["metadata"]["uid"] not in old for pod in pods)
        return are_new and len(pods) == len(now.members)

    if patience.for_cluster(cluster, is_done):
        click.echo(f"Restarted all members of {cluster}.")


@click.command("retry-upgrade")
@CLUSTER_ARGUMENT
@waits
def retry_upgrade(name: str | None, patience: Patience) -> None:
    """Try an upgrade again that the operator has refused or rolled back."""
    cluster, token = plugin_session().choose(name), new_token()
    require_operator(cluster)
    if cluster.status("upgrade", "phase") not in _FAILED:
        raise CommandFailedError(f"no upgrade of {cluster} has failed. To begin one, set spec.version")
    cluster.annotate(ANNOTATION_RETRY, token)

    def is_done(now: Cluster) -> bool:
        upgrade = now.status("upgrade") or {}
        if upgrade.get("attempt") == token and upgrade.get("phase") in _FAILED:
            raise CommandFailedError(f"the upgrade has failed again: {upgrade.get('message')}")
        return not upgrade and now.is_settled

    if done := patience.for_cluster(cluster, is_done):
        click.echo(f"{done} runs version {done.status('version')}.")


@click.command("promote")
@CLUSTER_ARGUMENT
@click.option("--force", is_flag=True, help="The source is gone: don't wait for its last writes.")
@YES
@waits
def promote(name: str | None, force: bool, yes: bool, patience: Patience) -> None:
    """Make a standby stop following its source, and accept writes. This can't be undone.

    Without --force, the standby first gets the source's last writes, so the source must answer.
    """
    cluster = plugin_session().choose(name)
    follow = cluster.status("follow") or {}
    if follow.get("phase") == "Promoted":
        click.echo(f"{cluster} is already promoted.")
        return
    if not cluster.spec.get("follow"):
        raise CommandFailedError(f"{cluster} is not a standby: it has no spec.follow")
    require_operator(cluster)
    asked = at(cluster.spec, "follow", "promote")
    if asked not in ("Force", "Force" if force else "Switch"):
        confirm(cluster, _consequence(cluster, force=force), yes=yes)
        cluster.patch({"spec": {"follow": {"promote": "Force" if force else "Switch"}}})

    def is_done(now: Cluster) -> bool:
        phase = now.status("follow", "phase") if now.is_observed else None
        # The follower may report later than the operator, so a stop from before the request doesn't count.
        if phase == "Stopped" and follow.get("phase") != "Stopped":
            raise CommandFailedError(f"the standby has stopped: {now.status('follow', 'message')}")
        return phase == "Promoted"

    hint = "" if force else "\nIf the source is gone, add --force."
    if done := patience.for_cluster(cluster, is_done, hint):
        click.echo(f"Promoted {done} at revision {done.status('follow', 'revision')}. It accepts writes now.")


def _consequence(cluster: Cluster, *, force: bool) -> str:
    follow, source = cluster.status("follow") or {}, ", ".join(at(cluster.spec, "follow", "endpoints") or ())
    if not force:
        if follow.get("phase") == "Stopped":
            raise CommandFailedError(
                f"the standby has stopped: {follow.get('message')}. To promote it as it is, add --force"
            )
        return f"this takes over from {source or 'its source'} for good. Clients must then write here."
    state = "It is still being filled, so keys are missing. " if follow.get("phase") == "Filling" else ""
    return (
        f"this stops following {source or 'its source'} for good. {state}Writes after revision "
        f"{follow.get('revision', 'unknown')} are lost; the source was last seen at revision "
        f"{follow.get('sourceRevision', 'unknown')}. Make sure that the source accepts no more writes."
    )
