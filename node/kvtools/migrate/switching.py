"""Stops the source's writes, drains the stream, compares both sides, and promotes the cluster.

The fence is a CORRUPT alarm: unlike NOSPACE, it also stops deletions and the expiry of leases.  The cluster
records a fence before it is raised, and a refusal before it is lifted.  So the two never take writes at the
same time, and the next follower finishes or undoes the work of one that was killed.
"""

import asyncio
import logging
import secrets
from typing import Final

from kvclient.client import Client
from kvclient.errors import CompactedError, FutureRevisionError, KvClientError
from kvclient.follow import control
from kvclient.follow.errors import FollowError
from kvclient.keys import everything
from kvclient.methods import ALARM, DELETE_RANGE
from kvnode.pb.follow_pb2 import FollowRequest, FollowState
from kvnode.pb.rpc_pb2 import AlarmMember, AlarmRequest, AlarmType, DeleteRangeRequest

from kvtools.changes.reader import current
from kvtools.migrate.feed import Feed
from kvtools.migrate.forwarding import FENCED, Passing
from kvtools.migrate.steps import Steps

__all__ = ["Switch", "compare", "lift_fence"]

#: A hash reads all data.  If comparing takes longer than this, it isn't repeated while writes are stopped.
QUICK_HASH_S: Final = 0.3
_HASH_TIMEOUT_S: Final = 600.0
_TRIES: Final = 3
#: A kvcluster keeps no ID with a client's alarm.
_NO_ID: Final = 0

log = logging.getLogger(__name__)


class Switch:
    """One switch that was asked for."""

    def __init__(
        self, source: Client, steps: Steps, feed: Feed, passing: Passing, max_pause_s: float
    ) -> None:
        self._source, self._steps, self._feed, self._passing = source, steps, feed, passing
        self._max_pause_s = max_pause_s

    async def run(self, state: FollowState) -> None:
        """Return if the switch was refused; `lift_fence` comes next.  Otherwise raise `SwitchedError`."""
        log.info("switching")
        try:
            await self._switch(state)
        except (FollowError, KvClientError) as error:
            reason = str(error)
        except TimeoutError:
            reason = f"writes would have had to wait for more than {self._max_pause_s:g} s (--max-pause)"
        # If the promotion was applied after all, this step says so.  Otherwise it can't be applied later.
        request = FollowRequest(step=FollowRequest.REFUSE_SWITCH, switch_id=state.switch_id, text=reason)
        await self._steps.send(request)
        log.error("the switch was refused: %s", reason)

    async def _switch(self, state: FollowState) -> None:
        loop, source, feed, steps = asyncio.get_running_loop(), self._source, self._feed, self._steps
        await _check_in_charge(source, state)
        await feed.sync(is_whole=True)
        compares_again = False
        if not state.skips_hash:
            took_s = await compare(source, steps.target, feed)
            compares_again = took_s is None or took_s < QUICK_HASH_S
            await _check_in_charge(source, state)  # comparing can take minutes
        await steps.send(FollowRequest(step=FollowRequest.FENCE, switch_id=state.switch_id))
        await feed.sync()
        with self._passing.paused():
            paused_s = loop.time()
            async with asyncio.timeout_at(paused_s + self._max_pause_s):
                await self._passing.drain()
            # Never cancelled: the alarm could otherwise arrive after the refusal has looked for it, and stay.
            alarm = AlarmRequest(
                action=AlarmRequest.ACTIVATE, memberID=state.switch_id, alarm=AlarmType.CORRUPT
            )
            await source.call(ALARM, alarm)
            async with asyncio.timeout_at(paused_s + self._max_pause_s):
                revision = (await current(source)).revision
                # In this order, because a poll keeps the leases that revisions after its start have used.
                await feed.reach(revision)
                await feed.sync()
                if compares_again and await compare(source, steps.target, feed) is None:
                    raise FollowError("the hashes can't be compared, because the compaction marks differ")
                await _check_fence(source, revision)
                await _check_alarms(source, own_ids=(state.switch_id, _NO_ID))
            pause_ms = round((loop.time() - paused_s) * 1000)
            await steps.send(
                FollowRequest(
                    step=FollowRequest.PROMOTE,
                    switch_id=state.switch_id,
                    revision=revision,
                    pause_ms=pause_ms,
                )
            )
        raise FollowError("the cluster was not promoted")


async def compare(source: Client, target: Client, feed: Feed) -> float | None:
    """Compare HashKV, and return how many seconds that took.  None means that compactions came between.

    Raises:
        FollowError: The hashes differ.
    """
    loop = asyncio.get_running_loop()
    for _ in range(_TRIES):
        revision, begun_s = feed.revision, loop.time()
        results = await asyncio.gather(*(_hash(client, revision) for client in (source, target)))
        theirs, ours = results
        if theirs is not None and ours is not None and theirs[0] < ours[0] == revision:
            # At its compaction mark, etcd answers with the hash that it made before that compaction.
            theirs = await _hash(source, revision, only_if_current=True)
        if theirs is not None and ours is not None and theirs[0] == ours[0]:
            # Without any key, etcd's hash covers compacted versions too.
            if theirs != ours and not all([await _is_empty(one, revision) for one in (source, target)]):
                raise FollowError(
                    f"the hashes differ at revision {revision}: the source has {theirs[1]}, this cluster"
                    f" {ours[1]}.  If etcd was ever restored with --bump-revision, they always differ;"
                    " then use --skip-hash-check"
                )
            return loop.time() - begun_s
        if theirs is not None:
            feed.compacted(theirs[0])
        await feed.sync()
    return None


async def _hash(client: Client, revision: int, *, only_if_current: bool = False) -> tuple[int, int] | None:
    """Return the compaction mark and the hash at a revision, or None if the member can't compute that."""
    # Older versions of etcd hash a revision that is the compaction mark only as the current one.
    for asked in (0,) if only_if_current else (revision, 0):
        try:
            found = await client.maintenance.hash_kv(revision=asked, timeout_s=_HASH_TIMEOUT_S)
        except (CompactedError, FutureRevisionError):
            continue
        if asked or (found.hash_revision or found.header.revision) == revision:
            return found.compact_revision, found.hash
    return None


async def _is_empty(client: Client, revision: int) -> bool:
    return not (
        await client.range(everything(), revision=revision, count_only=True, is_serializable=True)
    ).count


async def _check_in_charge(source: Client, state: FollowState) -> None:
    """Refuse if another cluster takes the writes.  Stopping the source wouldn't stop that one."""
    await _check_alarms(source, own_ids=(state.fence_id, _NO_ID) if state.fence_id else ())
    try:
        theirs = (await control.status(source)).state
    except FollowError:
        return  # it can't follow
    if theirs.phase in (FollowState.FILLING, FollowState.FOLLOWING):
        raise FollowError(f"the source itself follows {theirs.source}; let the source take over first")


async def _check_alarms(source: Client, own_ids: tuple[int, ...]) -> None:
    if any(alarm.memberID not in own_ids for alarm in await _fences(source)):
        raise FollowError(
            "the source has a CORRUPT alarm, perhaps because another cluster has taken over from it;"
            " find out why before you switch"
        )


async def _check_fence(source: Client, revision: int) -> None:
    """Try a write that would change nothing."""
    try:
        await source.call(DELETE_RANGE, DeleteRangeRequest(key=b"kvcluster/" + secrets.token_hex().encode()))
    except KvClientError as error:
        if error.text != FENCED:
            raise
        if (await current(source)).revision == revision:
            return
    raise FollowError("the source still takes writes, although it was given a CORRUPT alarm")


async def _fences(source: Client) -> list[AlarmMember]:
    return [alarm for alarm in (await source.maintenance.alarms()).alarms if alarm.alarm == AlarmType.CORRUPT]


async def lift_fence(source: Client, steps: Steps, fence_id: int) -> None:
    """Let the source take writes again, after the switch `fence_id` was refused."""
    for alarm in await _fences(source):
        if alarm.memberID in (fence_id, _NO_ID):
            await source.maintenance.disarm(alarm)
    await steps.send(FollowRequest(step=FollowRequest.FENCE))
    log.warning("the source takes writes again")
