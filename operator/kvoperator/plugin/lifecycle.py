"""hibernate, wake, restart, retry-upgrade and promote: the requests about a whole cluster."""

import time

import click
from kvtools.ctl.session import CommandFailedError
from kvtools.output.stdout import write_line

from kvoperator.model import names
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.follow import Phase, Promotion, lag_at
from kvoperator.model.names import ANNOTATION_RETRY
from kvoperator.model.upgrade import UpgradePhase
from kvoperator.plugin.cluster import Cluster, is_pod_ready
from kvoperator.plugin.commands import as_quoted
from kvoperator.plugin.kubectl import Json, at
from kvoperator.plugin.options import CLUSTER_ARGUMENT
from kvoperator.plugin.requests import check_not_reverted, new_token
from kvoperator.plugin.session import plugin_session
from kvoperator.plugin.waiting import YES, WaitOptions, confirm, require_operator, waits

__all__ = ["hibernate", "promote", "restart", "retry_upgrade", "wake"]

_FAILED_PHASES = (UpgradePhase.REFUSED, UpgradePhase.ROLLED_BACK)
_RETRY_BY_HAND = "remove spec.follow.promote and set it again"


def _undone(field: str) -> CommandFailedError:
    return CommandFailedError(f"somebody has changed {field} back. If a manifest sets it, change it there")


@click.command("hibernate")
@CLUSTER_ARGUMENT
@YES
@waits
def hibernate(name: str | None, yes: bool, wait: WaitOptions) -> None:
    """Stop all pods, and keep the volumes. The cluster serves no client until you wake it."""
    cluster = plugin_session().choose(name)
    require_operator(cluster, allow_hibernated=True)
    if not cluster.spec.get("hibernated"):
        confirm(
            cluster, "this stops all members, and clients lose their connections. The data stays.", yes=yes
        )
        cluster.patch({"spec": {"hibernated": True}})

    def is_done(latest: Cluster) -> bool:
        if not latest.spec.get("hibernated"):
            raise _undone("spec.hibernated")
        return latest.is_observed and latest.holds("Hibernated")

    if wait.for_cluster(cluster, is_done):
        wake_command = cluster.command(f"wake {cluster.name}")
        write_line(f"{cluster} is hibernated. To wake it: {wake_command}")


@click.command("wake")
@CLUSTER_ARGUMENT
@waits
def wake(name: str | None, wait: WaitOptions) -> None:
    """Start the members of a hibernated cluster, and wait until it serves."""
    cluster = plugin_session().choose(name)
    require_operator(cluster, allow_hibernated=True)
    if cluster.spec.get("hibernated"):
        cluster.patch({"spec": {"hibernated": None}})

    def is_done(latest: Cluster) -> bool:
        if latest.spec.get("hibernated"):
            raise _undone("spec.hibernated")
        # Also wait for a ready pod: the quorum forms before the client Service has an endpoint.
        return latest.is_observed and latest.holds("Available") and bool(latest.status("readyReplicas"))

    if wait.for_cluster(cluster, is_done):
        write_line(f"{cluster} is awake, and serves.")


@click.command("restart")
@CLUSTER_ARGUMENT
@YES
@waits
def restart(name: str | None, yes: bool, wait: WaitOptions) -> None:
    """Restart the members, one at a time. The leader comes last."""
    cluster = plugin_session().choose(name)
    require_operator(cluster)
    if len(cluster.members) == 1:
        confirm(cluster, "it has one member, so it doesn't serve during the restart.", yes=yes)
    old_uids = {pod["metadata"]["uid"] for pod in cluster.pods().values()}
    token = new_token()
    cluster.annotate(names.ANNOTATION_RESTARTED_AT, token)

    def is_done(latest: Cluster) -> bool:
        check_not_reverted(cluster, latest, names.ANNOTATION_RESTARTED_AT, token)
        if not latest.is_settled:
            return False
        pods = latest.pods().values()
        are_new = all(is_pod_ready(pod) and pod["metadata"]["uid"] not in old_uids for pod in pods)
        return are_new and len(pods) == len(latest.members)

    if wait.for_cluster(cluster, is_done):
        write_line(f"Restarted all members of {cluster}.")


@click.command("retry-upgrade")
@CLUSTER_ARGUMENT
@waits
def retry_upgrade(name: str | None, wait: WaitOptions) -> None:
    """Try an upgrade again that the operator has refused or rolled back."""
    cluster = plugin_session().choose(name)
    token = new_token()
    require_operator(cluster)
    if cluster.status("upgrade", "phase") not in _FAILED_PHASES:
        raise CommandFailedError(f"no upgrade of {cluster} has failed. To begin one, set spec.version")
    cluster.annotate(ANNOTATION_RETRY, token)

    def is_done(latest: Cluster) -> bool:
        check_not_reverted(cluster, latest, ANNOTATION_RETRY, token)
        upgrade = latest.status("upgrade") or {}
        if upgrade.get("attempt") == token and upgrade.get("phase") in _FAILED_PHASES:
            raise CommandFailedError(f"the upgrade has failed again: {as_quoted(upgrade.get('message'))}")
        return not upgrade and latest.is_settled

    if done := wait.for_cluster(cluster, is_done):
        write_line(f"{done} runs version {done.status('version')}.")


@click.command("promote")
@CLUSTER_ARGUMENT
@click.option("--force", is_flag=True, help="The source is gone: don't wait for its last writes.")
@YES
@waits
def promote(name: str | None, force: bool, yes: bool, wait: WaitOptions) -> None:
    """Make a standby stop following its source, and accept writes. This can't be undone.

    Without --force, the standby stops the source's writes and copies the last ones, so the source
    must answer.
    """
    cluster = plugin_session().choose(name)
    follow = cluster.status("follow") or {}
    if follow.get("phase") == Phase.PROMOTED:
        write_line(f"{cluster} is already promoted. {_lag_text(follow)}")
        return
    if not cluster.spec.get("follow"):
        raise CommandFailedError(f"{cluster} is not a standby: it has no spec.follow")
    require_operator(cluster)
    current_mode = at(cluster.spec, "follow", "promote")
    desired_mode = Promotion.FORCE if force else Promotion.SWITCH
    if current_mode not in (Promotion.FORCE, desired_mode) or _refusal(cluster):
        confirm(cluster, _consequence(cluster, force=force), yes=yes)
        # The operator attempts a promotion only once per change of the spec. To retry a refused promotion,
        # clear the field before setting the same value again.
        if current_mode == desired_mode:
            cluster.patch({"spec": {"follow": {"promote": None}}})
        cluster.patch({"spec": {"follow": {"promote": desired_mode}}})

    def is_done(latest: Cluster) -> bool:
        if refusal := _refusal(latest):
            raise CommandFailedError(refusal.replace(_RETRY_BY_HAND, "repeat this command"))
        return bool(latest.status("follow", "phase") == Phase.PROMOTED)

    hint = "" if force else "\nIf the source is gone, add --force."
    if done := wait.for_cluster(cluster, is_done, hint):
        write_line(f"Promoted {done} at revision {done.status('follow', 'revision')}. It accepts writes now.")
        if force:
            write_line(_lag_text(done.status("follow")))


def _lag_text(follow: Json) -> str:
    if "syncTime" in follow:
        return f"It has all that the source had at {follow['syncTime']}, {lag_at(follow, time.time())} s ago."
    if "lagSeconds" in follow:
        return f"It was {follow['lagSeconds']} s behind the source at {follow.get('checkTime')}."
    return "It is unknown when it last had all of the source's data."


def _refusal(cluster: Cluster) -> str:
    """Why the switch that the present spec asks for was refused; empty if it wasn't."""
    condition = cluster.condition(ConditionType.FOLLOWING)
    is_current = condition.get("observedGeneration") == cluster.live["metadata"]["generation"]
    return (
        as_quoted(condition["message"]) if is_current and condition["reason"] == Reason.SWITCH_REFUSED else ""
    )


def _consequence(cluster: Cluster, *, force: bool) -> str:
    follow = cluster.status("follow") or {}
    source = ", ".join(cluster.spec["follow"]["endpoints"])
    state = as_quoted(follow.get("message", "the operator has not seen it yet"))
    if follow.get("phase") == Phase.FILLING or "revision" not in follow:
        raise CommandFailedError(f"{cluster} doesn't have all of its source's data yet: {state}")
    if force:
        return (
            f"this stops following {source} for good. Writes after revision {follow['revision']} are lost; "
            f"the source was last seen at revision {follow.get('sourceRevision', 'unknown')}, and may have "
            f"advanced since. {_lag_text(follow)} Make sure that the source accepts no more writes."
        )
    if follow.get("phase") == Phase.STOPPED:
        advice = "If no other cluster has taken over, add --force to promote it as it is"
        raise CommandFailedError(f"the standby has stopped: {state}. {advice}")
    return f"this takes over from {source} for good. The source then refuses all writes. Status: {state}."
