"""Checks that a source still has the history of a standby's copy, before replicating from it.

A source that was restored or recreated reuses revisions for other data.  To detect that, the standby stores a
mark: the IDs of the source's history and term.  A fill copies a snapshot of the source.  A refill does that
again, if the source has compacted revisions that the copy lacks.
"""

import asyncio
import logging
from functools import partial
from pathlib import Path
from typing import Final

from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.follow.errors import FollowError, OtherSourceError
from kvclient.history import position_of
from kvnode.pb.follow_pb2 import FollowRequest, FollowState, FollowStatusResponse

from kvtools.changes.continuity import (
    Cause,
    Mark,
    Mismatch,
    auth_revision_of,
    check,
    digest_of,
    history_of,
    pages_at,
    same_keys,
)
from kvtools.changes.reader import current
from kvtools.migrate.feed import Feed
from kvtools.migrate.fence import Fence
from kvtools.migrate.filling import fill
from kvtools.migrate.steps import Steps

__all__ = ["HistoryCheck", "check_finished_move", "has_missed_users"]

#: How often to look for a new term of the source.
_POLL_INTERVAL_S: Final = 1.0
#: Store the mark after this many polls even if it is unchanged, because that also records when the copy was
#: last up to date.  A restarted member computes its lag from that time, so it overstates the lag by at most
#: this interval.
_POLLS_PER_MARK: Final = 5

log = logging.getLogger(__name__)


class HistoryCheck:
    """The state of the history check for one connection to the source, and the fills that depend on it.

    Args:
        source: A pinned client, which never reconnects.
        replaces_at: The revision at which the user allows replacing the copy (--replace-copy-at), or 0.
    """

    def __init__(self, source: Client, target: Client, replaces_at: int, scratch: Path | None) -> None:
        self.source = source
        self._target = target
        self._replaces_at = replaces_at
        self._scratch = scratch
        self._same_keys = partial(same_keys, source, target)
        #: Whether the source's history is proven to include the copy's state.
        self.is_proven = False
        #: ``_is_unchecked`` means that a fill was resumed without proof that the source was still the same.
        self.is_filling = self._is_unchecked = False
        #: Whether the users were read over this connection.  Until then, an equal auth revision doesn't prove
        #: that they are unchanged, because a restored source reuses auth revisions.
        self.has_users = False
        #: Whether the source has compacted the revision that the copy needs next.
        self.needs_refill = False

    def new_attempt(self, status: FollowStatusResponse) -> int:
        """Return a random ID for the next attempt to follow the source.

        If the stored ID has the bit `control.UNCHECKED`, the new one keeps it until the copy is proven.
        """
        is_unchecked = status.state.attempt > control.UNCHECKED and not self.is_proven
        return control.new_id() + (control.UNCHECKED if is_unchecked else 0)

    async def prepare(self, steps: Steps, status: FollowStatusResponse) -> None:
        """Prove the source's history, and refill the copy if the stream of changes can't continue it.

        Raises:
            OtherSourceError: The source is not proven to continue the copy.
        """
        if not self.is_proven and (
            mismatch := await check(self.source, _mark_of_copy(status), self._same_keys)
        ):
            await self._replace(steps, status, mismatch)
        elif self.needs_refill:
            await self._refill(steps, status)
        self.is_proven = True
        self.needs_refill = False

    async def store_mark(self, steps: Steps, revision: int) -> FollowState:
        """Let the cluster store the source's mark, and the time at which the copy was last up to date."""
        mark = (await self._source_mark(revision)).encode()
        return (await steps.send(FollowRequest(step=FollowRequest.NOTE, source_mark=mark))).state

    async def store_marks_forever(self, steps: Steps, feed: Feed) -> None:
        """Call `store_mark` periodically and after each new term."""
        while True:
            state = await self.store_mark(steps, feed.revision)
            for _ in range(_POLLS_PER_MARK if state.synced_ms else 1):
                await asyncio.sleep(_POLL_INTERVAL_S)
                if (await self._source_mark(feed.revision)).encode() != state.source_mark:
                    break

    async def finish_fill(self, steps: Steps, status: FollowStatusResponse) -> None:
        """Begin or resume a fill.  An incomplete copy can't be read, so `prepare` compares it afterwards."""
        revision = status.header.revision
        mark = await self._source_mark()
        is_resumed = revision > 1
        self.is_proven = False
        if is_resumed:
            mismatch = await check(self.source, _mark_of_copy(status))
            if mismatch and mismatch.cause is not Cause.UNPROVEN:
                raise OtherSourceError(mismatch.text)
            if mismatch:
                # The part that was already copied may be from another history.  Store the mark without a term
                # ID.  Otherwise a restarted `kvctl migrate` would find a matching mark, and skip comparing
                # the keys.
                mark = mark._replace(term_id=0)
                self._is_unchecked = True
        self.is_filling = True
        try:
            await fill(
                self.source,
                steps,
                revision,
                self._scratch,
                mark=mark.encode(),
                is_unchecked=self._is_unchecked,
            )
        finally:
            self.is_filling = False
        self.is_proven = not is_resumed
        self.needs_refill = False
        self.has_users = True

    async def _replace(self, steps: Steps, status: FollowStatusResponse, mismatch: Mismatch) -> None:
        """Accept an unproven source if --replace-copy-at allows it.

        Refuse if one of the copy's revisions would then stand for different data.
        """
        revision = status.header.revision
        if self._is_unchecked or status.state.is_unchecked or steps.attempt > control.UNCHECKED:
            # An empty FILL step makes the standby refuse clients and switches again.
            await steps.send(FollowRequest(step=FollowRequest.FILL))
            raise OtherSourceError(
                f"{mismatch.text}.  The initial sync was unfinished, so the copy is unusable"
            )
        is_replaceable = mismatch.cause not in (Cause.DIFFERENT, Cause.OTHER_CLUSTER)
        if not is_replaceable or (await current(self.source)).revision < revision:
            raise OtherSourceError(mismatch.text)
        if revision != self._replaces_at:
            raise OtherSourceError(mismatch.text, replaceable_at=revision)
        log.warning("%s; the copy is replaced, as --replace-copy-at allows", mismatch.text)
        if (is_same := await self._same_keys(revision)) is None:
            pages = pages_at(self._target, revision, is_serializable=True)
            await self._refill(steps, status, {digest_of(pair) async for page in pages for pair in page.kvs})
        elif not is_same:
            raise OtherSourceError(f"the source's revision {revision} differs from the copy's")

    async def _refill(
        self, steps: Steps, status: FollowStatusResponse, digests: set[int] | None = None
    ) -> None:
        revision = status.header.revision
        mark = (await self._source_mark()).encode()
        await fill(
            self.source, steps, revision, self._scratch, mark=mark, stages=revision > 1, digests=digests
        )

    async def _source_mark(self, revision: int = 0) -> Mark:
        """Return a mark with only the history and term IDs.  The standby already knows the other fields."""
        if (status := await history_of(self.source)) is None:
            return Mark(0, 0)
        position = position_of(status.lineage, min(revision, status.lineage.revision))
        return Mark(0, 0, position.history_id, position.term_id)


def _stored_mark(state: FollowState) -> Mark:
    return Mark.decode(state.source_mark) if state.source_mark else Mark(0, 0)


def _mark_of_copy(status: FollowStatusResponse) -> Mark:
    state = status.state
    return _stored_mark(state)._replace(
        cluster_id=state.source_id, revision=status.header.revision, auth_revision=status.auth_revision
    )


async def check_finished_move(source: Client, state: FollowState) -> None:
    """Raise FollowError unless the source is unchanged since the cluster took over, and still fenced."""
    if state.was_forced:
        raise FollowError("that switch was forced")
    header = await current(source)
    is_unchanged = (header.cluster_id, header.revision) == (state.source_id, state.switched_revision)
    if not is_unchanged or not await Fence(source, state.fence_id, {state.fence_id}).is_up():
        raise FollowError(f"the source is at revision {header.revision}, and that switch doesn't fence it")


async def has_missed_users(source: Client, status: FollowStatusResponse) -> bool:
    """Whether users or roles have changed at the source since the switch.

    A fenced source refuses writes of keys, but still allows removals, such as deleting a user.
    """
    # A switch below feature level 2 stored no auth revision.  The cluster's current one is at least as high.
    return await auth_revision_of(source) > (_stored_mark(status.state).auth_revision or status.auth_revision)
