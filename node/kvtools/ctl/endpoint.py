"""endpoint status, health, hashkv: each sends a request to every endpoint, all in parallel."""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TypeVar

import click
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.follow.errors import FollowError
from kvclient.errors import ConnectionFailedError, KvClientError
from kvnode.pb import rpc_pb2
from kvnode.pb.follow_pb2 import FollowState
from kvnode.status import StatusCode

from kvtools.ctl.commands import LazyGroup
from kvtools.ctl.session import CommandFailedError, say, session
from kvtools.ctl.values import REVISION
from kvtools.output.printer import EndpointHash, EndpointHealth, EndpointStatus
from kvtools.output.stdout import echo

__all__ = ["ask_each", "check_quorum", "chosen_endpoints", "endpoint", "follow_state", "own_address"]

T = TypeVar("T")

_IS_WHOLE_CLUSTER = "kvclient.is_whole_cluster"
_CLUSTER_HELP = "Ask all members, not only --endpoints."


def _remember_cluster(ctx: click.Context, param: click.Parameter, value: bool) -> None:
    if value:
        ctx.meta[_IS_WHOLE_CLUSTER] = True


# The option can be given before or after the subcommand.
endpoint = LazyGroup(
    "endpoint",
    help="Show each member's status, health or hash.",
    params=[
        click.Option(
            ["--cluster"], is_flag=True, expose_value=False, callback=_remember_cluster, help=_CLUSTER_HELP
        )
    ],
)
_cluster_option = click.option(
    "--cluster", is_flag=True, expose_value=False, callback=_remember_cluster, help=_CLUSTER_HELP
)


@endpoint.command("status")
@_cluster_option
def status() -> None:
    """Show version, database size, leader and Raft index of each endpoint."""

    async def ask(client: Client) -> None:
        endpoints = await _endpoints(client)
        answers = await ask_each(endpoints, client.maintenance.status)
        reports = [
            EndpointStatus(name, answer) for name, answer in answers if not isinstance(answer, KvClientError)
        ]
        session().printer(for_people="table").endpoint_status(reports)
        _report_failures("get the status of", answers, with_reason=False)

    session().run(ask)


@endpoint.command("hashkv")
@_cluster_option
@click.option("--rev", type=REVISION, default=0, help="Last revision to include.  0 means all.")
def hashkv(rev: int) -> None:
    """Print a hash of each endpoint's history.  Members with the same data have the same hash."""

    async def ask(client: Client) -> None:
        endpoints = await _endpoints(client)
        answers = await ask_each(endpoints, lambda name: client.maintenance.hash_kv(name, revision=rev))
        reports = [
            EndpointHash(name, answer) for name, answer in answers if not isinstance(answer, KvClientError)
        ]
        session().printer(for_people="table").endpoint_hashes(reports)
        _report_failures("get the hash of", answers, with_reason=True)

    session().run(ask)


@endpoint.command("health")
@_cluster_option
def health() -> None:
    """Check that each endpoint can serve a linearizable read and has no active alarm."""

    async def ask(client: Client) -> None:
        endpoints = await _endpoints(client)
        reports = await asyncio.gather(*(_health_of(name) for name in endpoints))
        session().printer(for_people="table").endpoint_health(reports)
        if not all(report.is_healthy for report in reports):
            raise CommandFailedError("unhealthy cluster")

    session().run(ask)


async def chosen_endpoints(client: Client, *, is_whole_cluster: bool) -> list[str]:
    """Return the client's endpoints, or the client URLs of all members that have started."""
    if not is_whole_cluster:
        if len(client.endpoints) == 1 and sys.stderr.isatty() and not session().etcd_name:
            await _mention_other_members(client)
        return client.endpoints
    # Not linearizable, because these commands must also work without a quorum.
    response = await client.cluster.list_members(is_linearizable=False)
    return [url for member in response.members for url in member.clientURLs]


async def _mention_other_members(client: Client) -> None:
    """An address that no member advertises may be a Service, which people take for the whole cluster."""
    with suppress(KvClientError):
        members = (
            await client.cluster.list_members(is_linearizable=False, endpoint=client.endpoints[0])
        ).members
        urls = (url for member in members for url in member.clientURLs)
        if len(members) > 1 and not any(url.endswith(client.endpoints[0]) for url in urls):
            say(f"This reaches only one of {len(members)} members. For all, add --cluster.")


async def own_address(client: Client, endpoint: str) -> str:
    """Return an address of just the member that answers at ``endpoint``, which may be a Service.

    If the member can't be reached otherwise, as behind a port-forward, that is ``endpoint`` itself.
    """
    listed = await client.cluster.list_members(is_linearizable=False, endpoint=endpoint)
    member_id = listed.header.member_id
    for url in (url for member in listed.members if member_id == member.ID for url in member.clientURLs):
        with suppress(KvClientError, ValueError):
            if (await client.maintenance.status(url)).header.member_id == member_id:
                return url
    return endpoint


async def _endpoints(client: Client) -> list[str]:
    is_whole_cluster = bool(click.get_current_context().meta.get(_IS_WHOLE_CLUSTER))
    return await chosen_endpoints(client, is_whole_cluster=is_whole_cluster)


async def ask_each(
    endpoints: Sequence[str], ask: Callable[[str], Awaitable[T]]
) -> list[tuple[str, T | KvClientError]]:
    async def answer_of(name: str) -> tuple[str, T | KvClientError]:
        try:
            return name, await ask(name)
        except KvClientError as error:
            return name, error

    return await asyncio.gather(*(answer_of(name) for name in endpoints))


async def check_quorum(client: Client) -> None:
    """Read a key, for which the cluster needs a quorum.

    Raises:
        KvClientError: The cluster can't serve the read.
    """
    try:
        await client.get("health")
    except KvClientError as error:
        # The member could check the permission, so there is a quorum.
        if error.code is not StatusCode.PERMISSION_DENIED:
            raise


async def _health_of(name: str) -> EndpointHealth:
    """Check one member with its own client, so that no other member answers instead."""
    started_s = time.monotonic()
    failure = ""
    async with session().client_of(name) as client:
        try:
            await check_quorum(client)
            failure = await _alarm_failure(client)
        except ConnectionFailedError as error:
            failure = error.failures[0][1]
        except KvClientError as error:
            failure = error.text
    return EndpointHealth(name, not failure, time.monotonic() - started_s, failure)


async def follow_state(client: Client) -> FollowState:
    """Return the cluster's migration state, which says whether `kvctl migrate switch` has fenced it."""
    try:
        return (await control.status(client)).state
    except FollowError:  # etcd lacks the Follow service
        return FollowState()


async def _alarm_failure(client: Client) -> str:
    """Return etcdctl's text for the active alarms, or "".

    The fence that stops writes after `kvctl migrate switch` is listed as an alarm, but the member is healthy.
    """
    try:
        alarms = list((await client.maintenance.alarms()).alarms)
        may_be_fenced = any(alarm.alarm == rpc_pb2.AlarmType.CORRUPT for alarm in alarms)
        if may_be_fenced and (owner := (await follow_state(client)).fenced_by):
            alarms = [alarm for alarm in alarms if alarm.memberID != owner]
    except KvClientError:
        return "Unable to fetch the alarm list"
    if not alarms:
        return ""
    return "Active Alarm(s): " + "".join(f"{rpc_pb2.AlarmType.Name(a.alarm)} " for a in alarms)


def _report_failures(what: str, answers: Sequence[tuple[str, object]], *, with_reason: bool) -> None:
    reason = ""
    for name, failure in answers:
        if isinstance(failure, KvClientError):
            reason = failure.failures[0][1] if isinstance(failure, ConnectionFailedError) else failure.text
            echo(f"Failed to {what} endpoint {name} ({reason})", err=True)
    if reason:
        raise CommandFailedError(reason if with_reason else "")
