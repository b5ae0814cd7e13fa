"""status: the whole cluster at a glance."""

import asyncio
from dataclasses import replace
from typing import Final

import click
from kvclient._services.client import Client
from kvclient._services.cluster import role_of
from kvclient.errors import KvClientError
from kvnode.pb import rpc_pb2
from kvnode.pb.history_pb2 import Lineage
from kvnode.status import StatusCode

from kvtools.console.metrics import Scraper, version_for_people
from kvtools.ctl.commands import KvctlCommand
from kvtools.ctl.endpoint import ask_each, check_quorum
from kvtools.ctl.session import CommandFailedError, say, session
from kvtools.load.survey import fullest_quotas
from kvtools.load.view import quota_line
from kvtools.output.printer import ClusterState, MemberState
from kvtools.output.stdout import echo, flush, is_terminal
from kvtools.problems import problems_by_member

__all__ = ["status"]

_METRICS_TIMEOUT_S: Final = 2.0


@click.command("status", cls=KvctlCommand)
def status() -> None:
    """Show whether the cluster serves requests, and each member's role, address and errors.

    On a terminal, VERSION is kvcluster's version, or says "etcd".  It says "API" if the member's /metrics
    can't be read.  Other output has the version of etcd's API, and JSON also has kvclusterVersion.

    The three fullest quotas that you may read follow on standard error.
    The exit code is 1 if the cluster can't serve requests.
    """

    async def ask(client: Client) -> None:
        # Not linearizable, because the list must also be shown if there is no quorum.
        listed = (await client.cluster.list_members(is_linearizable=False)).members
        answers = dict(
            await ask_each(
                [member.clientURLs[0] for member in listed if member.clientURLs], client.maintenance.status
            )
        )
        members = [
            _state(member, answers.get(member.clientURLs[0] if member.clientURLs else ""))
            for member in sorted(listed, key=lambda member: (not member.name, member.name))
        ]
        failure, members, versions = await asyncio.gather(
            _failure_of(client), _with_problems(client, members), _with_versions(members)
        )
        members = [replace(one, errors=member.errors) for member, one in zip(members, versions, strict=True)]
        lineage, remark = (None, "") if failure else await _history(client)
        state = ClusterState(_summary(members, failure), members, lineage)
        session().printer(for_people="table").cluster(state)
        if not failure and session().write_out in (None, "simple", "table"):
            flush()
            for quota in await fullest_quotas(client):
                # Scripts take each further line of the standard output for a member.
                echo(quota_line(quota).text, err=True)
        if remark:
            say(remark)
        if failure:
            raise CommandFailedError(failure)

    session().run(ask)


async def _failure_of(client: Client) -> str:
    try:
        await check_quorum(client)
    except KvClientError as error:
        return error.text
    return ""


async def _with_problems(client: Client, members: list[MemberState]) -> list[MemberState]:
    """Add what members say of each other.  Also read through each voter, because etcd says nothing."""
    answering = [member for member in members if member.version]
    voters = [member.endpoint for member in answering if not (member.is_learner or member.errors)]
    problems, reads = await asyncio.gather(
        problems_by_member(client, [member.endpoint for member in answering] or client.endpoints),
        ask_each(voters, lambda endpoint: client.cluster.list_members(endpoint=endpoint)),
    )
    for member in answering:
        if isinstance(read := dict(reads).get(member.endpoint), KvClientError):
            problems.setdefault(member.id, [f"a read through this member failed: {read.text}"])
    return [
        replace(member, errors=list(dict.fromkeys([*member.errors, *problems.get(member.id, ())])))
        for member in members
    ]


async def _with_versions(members: list[MemberState]) -> list[MemberState]:
    """Add what each member runs, except for the formats in which scripts expect the version of the API."""
    options = session()
    is_for_people = is_terminal() and options.write_out in (None, "table")
    if not (is_for_people or options.write_out == "json"):
        return members
    endpoints = [member.endpoint for member in members if member.version]
    found = await Scraper(options.fetch).read(endpoints, options.command_timeout_s or _METRICS_TIMEOUT_S)

    def with_version(member: MemberState) -> MemberState:
        metrics = found.get(member.endpoint)
        if metrics and metrics.member_id not in (0, member.id):
            metrics = None
        version = metrics.kvcluster_version if metrics else ""
        return replace(member, kvcluster_version=version, runs=version_for_people(member.version, metrics))

    return [with_version(member) if member.version else member for member in members]


async def _history(client: Client) -> tuple[Lineage | None, str]:
    """Return the cluster's lineage (its history ID and where that branched off), and a sentence about it."""
    try:
        lineage = (await client.history.status()).lineage
    except KvClientError as error:
        return None, "" if error.code is StatusCode.UNIMPLEMENTED else f"No history ID: {error.text}"
    origin = f"; it branched from {lineage.parent_id:016x} at revision {lineage.branch_revision}"
    return (
        lineage,
        f"History {lineage.id:016x} is at revision {lineage.revision}{origin if lineage.parent_id else ''}.",
    )


def _state(member: rpc_pb2.Member, answer: rpc_pb2.StatusResponse | KvClientError | None) -> MemberState:
    listed = MemberState(
        id=member.ID,
        name=member.name,
        peer_urls=member.peerURLs,
        is_learner=member.isLearner,
        is_reader=member.isReader,
        role="not started",
    )
    if answer is None:
        return listed
    endpoint = member.clientURLs[0]
    if isinstance(answer, KvClientError):
        return replace(listed, role="no answer", endpoint=endpoint)
    if answer.header.member_id != member.ID:
        other = f"another member answers there: {answer.header.member_id:x}"
        return replace(listed, role="no answer", endpoint=endpoint, errors=[other])
    return replace(
        listed,
        role=role_of(member, answer.leader),
        endpoint=endpoint,
        version=answer.version,
        size_bytes=answer.dbSize,
        raft_index=answer.raftIndex,
        errors=[*answer.errors, answer.memoryWarning] if answer.memoryWarning else answer.errors,
    )


def _summary(members: list[MemberState], failure: str) -> str:
    answering = _count_answering(members)
    count = f"{answering} of {len(members)} members answer"
    if answering < len(members) and any(member.is_reader for member in members):
        # Only this number tells how close the cluster is to losing its quorum.
        voters = [member for member in members if not member.is_learner]
        count += f" ({_count_answering(voters)} of {len(voters)} voters)"
    if failure:
        return f"The cluster can't serve requests; {count}."
    if answering < len(members) or any(member.errors for member in members):
        return f"The cluster serves requests, but needs attention; {count}."
    return f"The cluster is healthy; {count}."


def _count_answering(members: list[MemberState]) -> int:
    return sum(member.version != "" for member in members)
