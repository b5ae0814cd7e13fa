"""Asks all members for their load.  Nothing is kept between two surveys, so no figure can be stale."""

import asyncio
from collections.abc import Awaitable, Iterable, Mapping
from typing import Final, TypeVar

from kvclient._services.client import Client
from kvclient.errors import KvClientError
from kvclient.keys import as_text
from kvnode.pb import rpc_pb2
from kvnode.pb.load_pb2 import TopResponse
from kvnode.status import StatusCode

from kvtools.load.report import Member, Quota, Report, add_up, quota_of

__all__ = ["fullest_quotas", "survey"]

T = TypeVar("T")

#: Fetch more rows than are shown, because a row that is heavy in the cluster may be light on one member.
_ROWS_PER_MEMBER: Final = 100
_UNSUPPORTED: Final = "it counts no load"


async def survey(client: Client, limit: int, order: str = "cost", prefix: bytes = b"") -> Report:
    """Return at most ``limit`` rows of each kind, plus one that sums up the rest.

    Failures are part of the report.
    """
    report, usage = await asyncio.gather(
        _load(client, limit, order, prefix), _result_or_error(client.quotas.usage(limit=limit))
    )
    report.inside = as_text(prefix)
    if not isinstance(usage, KvClientError):
        report.quotas = [quota_of(row) for row in usage.usages]
        report.quota_count, report.is_counting_quotas = usage.count, usage.is_counting
    elif usage.code is not StatusCode.UNIMPLEMENTED:  # If the call is unknown, there are no quotas.
        report.quota_error = usage.text
    return report


async def fullest_quotas(client: Client, limit: int = 3) -> list[Quota]:
    """Return quotas for an overview.  A team gets only its own.  After a failure, there are none."""
    usage = await _result_or_error(client.quotas.usage(limit=limit))
    return [] if isinstance(usage, KvClientError) else [quota_of(row) for row in usage.usages]


async def _load(client: Client, limit: int, order: str, prefix: bytes) -> Report:
    outcomes: dict[str, TopResponse | KvClientError] = {}

    async def ask(endpoints: Iterable[str]) -> None:
        new = [url for url in dict.fromkeys(endpoints) if url not in outcomes]
        calls = (
            client.maintenance.load(url, limit=max(limit, _ROWS_PER_MEMBER), prefix=prefix) for url in new
        )
        outcomes.update(zip(new, await asyncio.gather(*map(_result_or_error, calls)), strict=True))

    # The user's endpoints go first, because the advertised URLs may be unreachable from here.
    listed, _ = await asyncio.gather(
        _result_or_error(client.cluster.list_members(is_linearizable=False)), ask(client.endpoints)
    )
    if isinstance(listed, KvClientError):
        return Report(error=str(listed))
    answers = _by_member(outcomes.values(), listed)
    await ask(url for member in listed.members if member.ID not in answers for url in member.clientURLs)
    answers = _by_member(outcomes.values(), listed)
    failures = {url: outcome for url, outcome in outcomes.items() if isinstance(outcome, KvClientError)}
    report = (
        add_up(list(answers.values()), limit, order) if answers else Report(error=_no_answer_reason(failures))
    )
    # A member that was added, but has never started, has no clients.
    started = (member for member in listed.members if member.clientURLs or member.ID in answers)
    report.members = sorted(
        (_member(member, answers.get(member.ID), failures) for member in started),
        key=lambda member: member.name,
    )
    return report


async def _result_or_error(call: Awaitable[T]) -> T | KvClientError:
    try:
        return await call
    except KvClientError as error:
        return error
    except ValueError as error:  # A member advertises a URL that this client can't use.
        return KvClientError(str(error))


def _by_member(outcomes: Iterable[object], listed: rpc_pb2.MemberListResponse) -> dict[int, TopResponse]:
    """Index the answers by member ID.

    Two addresses may lead to the same member, and an old address to another cluster.
    """
    return {
        outcome.header.member_id: outcome
        for outcome in outcomes
        if isinstance(outcome, TopResponse) and outcome.header.cluster_id == listed.header.cluster_id
    }


def _no_answer_reason(failures: Mapping[str, KvClientError]) -> str:
    if any(error.code is StatusCode.UNIMPLEMENTED for error in failures.values()):
        return f"the server is etcd or a proxy: {_UNSUPPORTED}"
    return str(next(iter(failures.values()), "another cluster answers at the members' addresses"))


def _member(
    member: rpc_pb2.Member, answer: TopResponse | None, failures: Mapping[str, KvClientError]
) -> Member:
    name = member.name or f"{member.ID:x}"
    if answer is not None:
        return Member(name, "counted", period_s=answer.lasting.period_ms / 1000)
    errors = [failures[url] for url in member.clientURLs if url in failures]
    if any(error.code is StatusCode.UNIMPLEMENTED for error in errors):
        return Member(name, "unsupported", _UNSUPPORTED)
    return Member(name, "silent", errors[0].text if errors else "another member answers at its address")
