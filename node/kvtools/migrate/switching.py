"""The switch: blocks the source's writes, copies its last changes, compares data, and promotes the standby.

A `Fence` blocks the writes.  The standby records the fence before it is put up.  If the switch fails, the
standby records that refusal before the fence is lifted.  So the two clusters never accept writes at the same
time.  If this process is killed, the next one finishes or undoes its work.
"""

import asyncio
import logging
from typing import Final, NamedTuple

from kvclient._services.client import Client
from kvclient._services.follow.errors import FollowError
from kvclient.errors import CompactedError, FutureRevisionError, KvClientError
from kvclient.keys import everything
from kvnode.pb.follow_pb2 import FollowRequest, FollowState

from kvtools.changes.continuity import Mark, auth_revision_of
from kvtools.changes.reader import current
from kvtools.migrate.feed import Feed
from kvtools.migrate.fence import HASH_TIMEOUT_S, Fence
from kvtools.migrate.forwarding import Forwarder
from kvtools.migrate.steps import Steps

__all__ = ["Switch", "compare", "lift_fence"]

#: A hash reads all data.  If comparing takes longer than this, it isn't repeated while writes are blocked.
QUICK_HASH_S: Final = 0.3
_TRIES: Final = 3

log = logging.getLogger(__name__)


class _Hash(NamedTuple):
    compact_revision: int
    value: int


class Switch:
    """Carries out one request to switch.

    Some sources don't store who has raised an alarm.  For them, ``raised`` has the IDs of the switches that
    are known to have raised one.  See `Fence`.
    """

    def __init__(
        self,
        source: Client,
        steps: Steps,
        feed: Feed,
        forwarder: Forwarder,
        max_pause_s: float,
        raised: set[int] | None = None,
    ) -> None:
        self._source = source
        self._steps = steps
        self._feed = feed
        self._forwarder = forwarder
        self._max_pause_s = max_pause_s
        self._alarm_owners = set() if raised is None else raised

    async def run(self, state: FollowState) -> None:
        """Try to switch.  Success raises `SwitchedError`.

        A normal return means that the switch was refused.  The caller must then call `lift_fence`.
        """
        log.info("switching")
        try:
            await self._switch(state)
        except (FollowError, KvClientError) as error:
            reason = str(error)
        except TimeoutError:
            reason = f"writes would have had to wait for more than {self._max_pause_s:g} s (--max-pause)"
        # If the promotion was applied despite the error, this step raises SwitchedError.  Otherwise it keeps
        # a delayed promotion from being applied.
        request = FollowRequest(step=FollowRequest.REFUSE_SWITCH, switch_id=state.switch_id, text=reason)
        await self._steps.send(request)
        log.error("the switch was refused: %s", reason)

    async def _switch(self, state: FollowState) -> None:
        loop = asyncio.get_running_loop()
        source = self._source
        feed = self._feed
        steps = self._steps
        fence = Fence(source, state.switch_id, self._alarm_owners)
        await fence.check_in_charge()
        await feed.sync(is_whole=True)
        compares_again = False
        if not state.skips_hash:
            took_s = await compare(source, steps.target, feed)
            compares_again = took_s is None or took_s < QUICK_HASH_S
            await fence.check_in_charge()  # comparing can take minutes
        self._forwarder.is_fencing = True
        await steps.send(FollowRequest(step=FollowRequest.FENCE, switch_id=state.switch_id))
        # etcd 3.4 reports no auth revision, so only a full poll of its users finds a changed password.
        await feed.sync(is_whole=not await auth_revision_of(source))
        with self._forwarder.paused():
            paused_s = loop.time()
            async with asyncio.timeout_at(paused_s + self._max_pause_s):
                await self._forwarder.drain()
            # No timeout here: a cancelled request could still raise the alarm after `lift_fence` has looked
            # for it, and the alarm would stay.
            await fence.put_up(",".join(steps.target.endpoints))
            # Record in the standby that this switch has raised the alarm.
            if state.switch_id in self._alarm_owners:
                await steps.send(FollowRequest(step=FollowRequest.NOTE, switch_id=state.switch_id))
            async with asyncio.timeout_at(paused_s + self._max_pause_s):
                revision = (await current(source)).revision
                auth_revision = await auth_revision_of(source)
                # Apply the final revision first, and only then poll the leases.  If a revision arrives during
                # a poll, the poll keeps the leases that this revision uses.  The standby could then be
                # promoted with a lease that has ended at the source.
                await feed.reach(revision)
                await feed.sync()
                if compares_again and await compare(source, steps.target, feed) is None:
                    raise FollowError("the hashes can't be compared, because the compaction revisions differ")
                await fence.confirm(revision)
                if await auth_revision_of(source) != auth_revision:  # a fence doesn't prevent that
                    raise FollowError("users or roles were changed at the source during the switch")
            pause_ms = round((loop.time() - paused_s) * 1000)
            await steps.send(
                FollowRequest(
                    step=FollowRequest.PROMOTE,
                    switch_id=state.switch_id,
                    revision=revision,
                    pause_ms=pause_ms,
                    source_mark=Mark(state.source_id, revision, auth_revision=auth_revision).encode(),
                )
            )
        raise FollowError("the cluster was not promoted")


async def compare(source: Client, target: Client, feed: Feed) -> float | None:
    """Compare both sides' HashKV.  Return the seconds that took, or None if compactions prevented it.

    Raises:
        FollowError: The hashes differ.
    """
    loop = asyncio.get_running_loop()
    for _ in range(_TRIES):
        revision = feed.revision
        started_s = loop.time()
        results = await asyncio.gather(*(_hash(client, revision) for client in (source, target)))
        source_hash, target_hash = results
        if (
            source_hash
            and target_hash
            and source_hash.compact_revision < target_hash.compact_revision == revision
        ):
            # Asked for the hash at exactly its compact revision, etcd returns the hash that it computed
            # before that compaction.  Request the current revision instead, to get a fresh hash.
            source_hash = await _hash(source, revision, only_if_current=True)
        if source_hash and target_hash and source_hash.compact_revision == target_hash.compact_revision:
            # If no key exists, etcd's hash also covers compacted versions, so equal data can have different
            # hashes.  Ignore a mismatch if both clusters are empty.
            if source_hash != target_hash and not all(
                [await _is_empty(client, revision) for client in (source, target)]
            ):
                raise FollowError(
                    f"the hashes differ at revision {revision}: the source has {source_hash.value},"
                    f" this cluster {target_hash.value}.  If etcd was ever restored with --bump-revision,"
                    " they always differ; then use --skip-hash-check"
                )
            return loop.time() - started_s
        if source_hash is not None:
            feed.compacted(source_hash.compact_revision)
        await feed.sync()
    return None


async def _hash(client: Client, revision: int, *, only_if_current: bool = False) -> _Hash | None:
    """Return the compact revision and the hash at a revision, or None if the member can't compute that."""
    # Older versions of etcd refuse to hash at the compact revision, unless it is the current revision and is
    # requested as 0.
    for requested_revision in (0,) if only_if_current else (revision, 0):
        try:
            response = await client.maintenance.hash_kv(revision=requested_revision, timeout_s=HASH_TIMEOUT_S)
        except (CompactedError, FutureRevisionError):
            continue
        if requested_revision or (response.hash_revision or response.header.revision) == revision:
            return _Hash(response.compact_revision, response.hash)
    return None


async def _is_empty(client: Client, revision: int) -> bool:
    return not (
        await client.range(everything(), revision=revision, count_only=True, is_serializable=True)
    ).count


async def lift_fence(source: Client, steps: Steps, fence_id: int, raised: set[int] | None = None) -> None:
    """Let the source take writes again, after the switch `fence_id` was refused."""
    fence = Fence(source, fence_id, raised)
    await fence.lift()
    await steps.send(FollowRequest(step=FollowRequest.FENCE))
    log.warning("%s", await fence.obstacle() or "the source takes writes again")
