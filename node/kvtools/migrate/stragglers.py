"""Looks for stragglers: clients that still use the source cluster after a migration.

The migration has blocked the source's writes with an alarm.  But clients can still renew leases and change
users, and etcd's API has no way to prevent that.  So a client that holds a lock at the source doesn't notice
that its lease expires in the new cluster.
"""

import asyncio
import math
from typing import Final, NamedTuple

from kvclient._services.client import Client
from kvclient._services.follow.errors import FollowError

from kvtools.changes.continuity import auth_revision_of
from kvtools.changes.reader import current
from kvtools.migrate.fence import is_claim

__all__ = ["find_stragglers", "renewal_period_s"]

#: The default of etcd's sessions, on which locks and elections are built.
_SESSION_TTL_S: Final = 60
#: A server reports a lease's remaining TTL in whole seconds.
_ROUNDING_S: Final = 1.0
#: A renewal that `kvctl migrate` has forwarded to the source may still be in flight.
_SETTLE_S: Final = 1.0
_PARALLEL_CALLS: Final = 64
_MAX_LISTED: Final = 10


class _Expiry(NamedTuple):
    """When a lease expires, by the event loop's clock."""

    earliest_s: float
    latest_s: float
    granted_s: int


async def renewal_period_s(source: Client) -> float:
    """Return how long it takes until each session has renewed its lease, or 0 if there is none."""
    expiries = (await _expiries(source)).values()
    # Clients renew a lease after a third of its TTL.
    periods_s = (
        expiry.granted_s / 3 + 2 * _ROUNDING_S for expiry in expiries if expiry.granted_s <= _SESSION_TTL_S
    )
    return math.ceil(max(periods_s, default=0))


async def find_stragglers(source: Client, duration_s: float) -> str:
    """Observe the source for ``duration_s``.  Return a message about its clients' activity, or "".

    Raises:
        FollowError: The source has elected a leader meanwhile, which renews all leases.
    """
    term = (await current(source)).raft_term
    auth_revision = await auth_revision_of(source)
    await asyncio.sleep(_SETTLE_S)
    before = await _expiries(source)
    await asyncio.sleep(duration_s)
    after = await _expiries(source)
    if (await current(source)).raft_term != term:
        raise FollowError("the source has elected a leader, which renews all leases")
    renewed = sorted(
        lease_id
        for lease_id in before.keys() & after.keys()
        if after[lease_id].earliest_s > before[lease_id].latest_s
    )
    findings = []
    if renewed:
        names = [await _describe(source, lease_id) for lease_id in renewed[:_MAX_LISTED]]
        findings.append(
            f"clients still renew {len(renewed)} of the source's leases, which expire in this cluster:"
            f" {', '.join(names)}"
        )
    if await auth_revision_of(source) != auth_revision:
        findings.append("users or roles were changed at the source, and this cluster lacks that change")
    return f"{'; '.join(findings)}.  Shut the source down" if findings else ""


async def _expiries(source: Client) -> dict[int, _Expiry]:
    loop = asyncio.get_running_loop()
    expiries = {}
    # A claim is a lease that the migration itself grants, to record who has raised the alarm.
    ids = [lease.ID for lease in (await source.lease.list()).leases if not is_claim(lease.ID)]
    for start in range(0, len(ids), _PARALLEL_CALLS):
        requested_s = loop.time()
        for lease in await asyncio.gather(
            *map(source.lease.time_to_live, ids[start : start + _PARALLEL_CALLS])
        ):
            if lease.TTL > 0:  # expired leases aren't revoked during the alarm
                expiries[lease.ID] = _Expiry(
                    requested_s + lease.TTL, loop.time() + lease.TTL + _ROUNDING_S, lease.grantedTTL
                )
    return expiries


async def _describe(source: Client, lease_id: int) -> str:
    keys = (await source.lease.time_to_live(lease_id, keys=True)).keys
    return f"{lease_id:x}" + (f" with the key {repr(min(keys))[1:]}" if keys else "")
