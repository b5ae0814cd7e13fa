"""replace, recover, detach and adopt: the requests about members and their volumes."""

import re

import click
from kvtools.ctl.session import CommandFailedError
from kvtools.output.stdout import write_line

from kvoperator.model import names
from kvoperator.model.conditions import Reason
from kvoperator.model.readers import reader_ordinal, workload_name
from kvoperator.model.status import OperationType
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.commands import as_quoted
from kvoperator.plugin.kubectl import CLUSTERS
from kvoperator.plugin.options import CLUSTER_ARGUMENT, MEMBER_COMPLETION, MEMBER_OR_READER_COMPLETION
from kvoperator.plugin.requests import request
from kvoperator.plugin.session import plugin_session
from kvoperator.plugin.waiting import YES, WaitOptions, confirm, require_operator, waits

__all__ = ["adopt", "detach", "recover", "replace"]


def _cluster_of(member: str) -> tuple[Cluster, str]:
    """Find the cluster from a member's pod name. Also return that name without ``pod/``."""
    match = re.fullmatch(r"(?:pods?/)?((.+)-(?:0|[1-9][0-9]*))", member)
    if match is None:
        raise click.UsageError(f"MEMBER is the name of a pod, such as demo-1, and not {member!r}")
    session = plugin_session()
    name = match[2]
    # demo-reader-0 is a reader of demo, unless there is a cluster demo-reader.
    parent_name = name.rpartition("-")[0]
    if name == workload_name(parent_name) and session.kvcluster != name:
        session.kubectl.pin_context()
        if session.kvcluster or session.kubectl.find(CLUSTERS, name) is None:
            name = parent_name
    cluster = session.choose(name)
    require_operator(cluster)
    return cluster, match[1]


def _no_member(cluster: Cluster, member: str) -> CommandFailedError:
    known = ", ".join([*cluster.members, *cluster.readers])
    return CommandFailedError(f"{cluster} has no member {member}; its members are {known or 'not known'}")


def _voter_of(member: str) -> tuple[Cluster, str]:
    """Like `_cluster_of`, but rejects a reader, because a cluster can't be rebuilt from its volume."""
    cluster, member = _cluster_of(member)
    if reader_ordinal(cluster.name, member) is not None:
        raise CommandFailedError(f"{member} is a reader, whose volume ends with its pod. Name a voter")
    return cluster, member


def _has_operation(cluster: Cluster, kind: OperationType, member: str) -> bool:
    return bool(
        cluster.status("operation", "type") == kind and cluster.status("operation", "target") == member
    )


def _member_ids(cluster: Cluster) -> set[str]:
    return {member["id"] for member in cluster.members.values() if member.get("id")}


@click.command("replace")
@click.argument("member", shell_complete=MEMBER_OR_READER_COMPLETION)
@YES
@waits
def replace(member: str, yes: bool, wait: WaitOptions) -> None:
    """Remove MEMBER, delete its volume, and add a new member of the same name.

    Use this if the member's node is gone for good, or its data is damaged. The new member copies the data
    from the others, so the cluster needs a quorum. MEMBER may be a reader.
    """
    cluster, member = _cluster_of(member)
    if member not in cluster.members and member not in cluster.readers:
        raise _no_member(cluster, member)
    if not cluster.holds("Available"):
        raise CommandFailedError(
            f"{cluster} has no quorum, and a replacement needs one. To see what you can do: "
            + cluster.command(f"status {cluster.name}")
        )
    is_reader = member in cluster.readers
    if len(cluster.members) == 1 and not is_reader:
        raise CommandFailedError(
            f"{member} is the only member, so no other has the data. Scale the cluster to 3 first"
        )
    confirm(
        cluster,
        f"this deletes the volume of {member}. A new member copies the data from the others.",
        yes=yes,
    )
    (_replace_reader if is_reader else _replace_voter)(cluster, member, wait)


def _replace_reader(cluster: Cluster, member: str, wait: WaitOptions) -> None:
    """Delete the reader's pod. Its volume and membership go with the pod, so no annotation is needed."""
    old_id = cluster.readers[member].get("id")
    cluster.kubectl.run("delete", "pod", member, "--ignore-not-found", "--wait=false")

    def is_done(latest: Cluster) -> bool:
        if member not in latest.readers and latest.is_settled:
            raise CommandFailedError(f"{member} is gone, and spec.readers asks for no new one")
        new = latest.readers.get(member, {})
        return bool(new.get("ready")) and new.get("id") not in (None, old_id)

    if done := wait.for_cluster(cluster, is_done):
        write_line(f"Replaced {member}. The new reader {done.readers[member]['id']} serves.")


def _replace_voter(cluster: Cluster, member: str, wait: WaitOptions) -> None:
    old_id = cluster.members[member].get("id")

    def is_done(latest: Cluster) -> bool:
        new = latest.members.get(member, {})
        is_serving = (new.get("role"), new.get("health")) == ("Voter", "Healthy")
        return (
            is_serving
            and new.get("id") != old_id
            and not _has_operation(latest, OperationType.REPLACE, member)
        )

    done = request(
        cluster,
        names.ANNOTATION_REPLACE_MEMBER,
        member,
        wait,
        has_begun=lambda latest: (
            _has_operation(latest, OperationType.REPLACE, member) or old_id not in _member_ids(latest)
        ),
        is_done=is_done,
    )
    if done:
        write_line(f"Replaced {member}. The new member {done.members[member].get('id')} votes.")


@click.command("recover")
@click.argument("member", required=False, shell_complete=MEMBER_COMPLETION)
@YES
@waits
def recover(member: str | None, yes: bool, wait: WaitOptions) -> None:
    """Continue from MEMBER alone after the quorum is lost for good, and grow again.

    You lose the other members, and all writes that only they had. Switch off unreachable nodes first. Without
    MEMBER, this takes the one that the operator advises: it has applied the most.
    """
    if member is None:
        cluster = plugin_session().cluster
        require_operator(cluster)
    else:
        cluster, member = _voter_of(member)
    message = str(cluster.condition("Available").get("message", ""))
    advice = cluster.advice()
    is_under_way = cluster.status("operation", "type") == OperationType.RECOVER
    if cluster.holds("Available") and not is_under_way:
        raise CommandFailedError(f"{cluster} has a quorum, so there is nothing to recover from")
    if member is None:
        if "recoverFrom" not in advice:
            raise CommandFailedError(
                "the operator advises no member; it first gives the pods a minute to come back. "
                f"Try again later, or name a member. Its status says: {as_quoted(message)}"
            )
        member = advice["recoverFrom"]
    elif member not in cluster.members and not is_under_way:
        raise _no_member(cluster, member)
    survivor: str = member
    others = {name: entry.get("id") for name, entry in cluster.members.items() if name != survivor}
    applied = ", ".join(f"{index} on {name}" for name, index in advice.get("appliedEntries", {}).items())
    confirm(
        cluster,
        f"this continues from {survivor} alone, and deletes the volumes of "
        f"{', '.join(others) or 'all other members'}. Writes that only they had are lost. "
        "Switch off unreachable nodes first: members that still run there "
        f"could keep accepting writes.{f' Applied log entries: {applied}.' if applied else ''}",
        yes=yes,
    )

    def is_alone(latest: Cluster) -> bool:
        return latest.holds("Available") and not _member_ids(latest) & set(others.values())

    done = request(
        cluster,
        names.ANNOTATION_RECOVER_FROM,
        survivor,
        wait,
        has_begun=lambda latest: _has_operation(latest, OperationType.RECOVER, survivor) or is_alone(latest),
        is_done=lambda latest: latest.is_settled,
    )
    if done:
        write_line(f"Recovered {done} from {survivor}. Members: {len(done.members)}.")


@click.command("detach")
@click.argument("member", shell_complete=MEMBER_COMPLETION)
@YES
@waits
def detach(member: str, yes: bool, wait: WaitOptions) -> None:
    """Make a copied cluster independent of its original, with the data on the volume of MEMBER.

    The other copied volumes are deleted. Wait until the backup tool has restored the volumes.
    """
    cluster, member = _voter_of(member)
    if cluster.reason not in (Reason.COPY, Reason.DETACHING, Reason.FOREIGN_VOLUME):
        raise CommandFailedError(f"{cluster} is not a copy; its status is {cluster.reason or 'missing'}")
    confirm(cluster, f"this keeps the data of {member}, and deletes the other copied volumes.", yes=yes)
    done = request(
        cluster,
        names.ANNOTATION_DETACH_FROM,
        member,
        wait,
        has_begun=lambda latest: latest.reason not in (Reason.COPY, Reason.FOREIGN_VOLUME),
        is_done=lambda latest: latest.is_settled,
    )
    if done:
        write_line(
            f"Detached {done} with the data of {member}. Its cluster ID is {done.status('clusterID')}."
        )


@click.command("adopt")
@CLUSTER_ARGUMENT
@YES
@waits
def adopt(name: str | None, yes: bool, wait: WaitOptions) -> None:
    """Let a new KVCluster continue with the volumes that an earlier one of the same name has left."""
    cluster = plugin_session().choose(name)
    require_operator(cluster)
    advice = cluster.advice()
    if "adoptVolumes" not in advice:
        raise CommandFailedError(
            f"{cluster} has no volumes to adopt; its status is {cluster.reason or 'missing'}"
        )
    if advice.get("mayBeCopied"):
        confirm(
            cluster,
            "if these volumes were copied from another namespace, their members will disturb the original. "
            "Use detach for a copy.",
            yes=yes,
        )
    done = request(
        cluster,
        names.ANNOTATION_ADOPT_VOLUMES,
        advice["adoptVolumes"],
        wait,
        has_begun=lambda latest: latest.reason != Reason.FOREIGN_VOLUME,
        is_done=lambda latest: latest.is_settled,
    )
    if done:
        write_line(f"{done} continues with the data of cluster {done.status('clusterID')}.")
