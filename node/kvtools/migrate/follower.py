"""The follower: a client of a source and of the cluster that follows it.

It keeps no state of its own.  Each attempt begins with what the cluster has, and ends at the first error.
"""

import asyncio
import logging
from collections.abc import Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from kvclient.client import Client
from kvclient.errors import AuthenticationFailedError, CompactedError, KvClientError, PermissionDeniedError
from kvclient.follow import control
from kvclient.follow.errors import FollowError, SwitchedError
from kvnode.pb.follow_pb2 import FollowRequest, FollowState, FollowStatusResponse
from kvnode.status import StatusCode

from kvtools.changes.errors import BackupError, ForeignArchiveError
from kvtools.changes.reader import ChangeReader, current, events_at
from kvtools.migrate.feed import Feed
from kvtools.migrate.filling import fill
from kvtools.migrate.forwarding import Passing
from kvtools.migrate.relays import Relays
from kvtools.migrate.steps import Steps
from kvtools.migrate.switching import Switch, compare, lift_fence
from kvtools.migrate.voters import prefer_voter

__all__ = ["Follower"]

#: How often to report the source's revision, and to look for a request to switch.
_LOOK_S: Final = 0.5
#: How often to poll leases, users and the compaction mark.
_POLL_S: Final = 1.0
_FIRST_RETRY_S: Final = 0.05
_MAX_RETRY_S: Final = 2.0
_REPORT_TIMEOUT_S: Final = 2.0
_LAST_REVISION_TIMEOUT_S: Final = 10.0
_START_ANEW: Final = "To follow this source, start with a new cluster"

log = logging.getLogger(__name__)


class Follower:
    """Fills ``target`` from ``source``, keeps it up to date, and carries out its switch.

    Args:
        passes_on: Whether the cluster's writes and linearizable reads go to the source.
        scratch: The directory for the source's snapshot.
        max_pause_s: A switch is refused if it would stop writes for longer.
    """

    def __init__(
        self,
        source: Client,
        target: Client,
        *,
        passes_on: bool = True,
        scratch: Path | None = None,
        max_pause_s: float = 5.0,
    ) -> None:
        self._source, self._target = source, target
        self._passes_on, self._scratch, self._max_pause_s = passes_on, scratch, max_pause_s
        self._id = control.new_id()
        self._passing = Passing(source)
        self._relays = Relays(target, self._passing, self._id)
        #: Set once this follower has attached.
        self._steps: Steps | None = None
        self._needs_fill = self._needs_check = False

    async def run(self) -> FollowState:
        """Follow until the cluster has switched, and return its state then.

        Raises:
            FollowError: The cluster can't follow this source, or has another follower now.
        """
        try:
            await _until_one_fails(self._attempts(), self._relays.run(), self._report())
        except SwitchedError as switched:
            return switched.state
        raise AssertionError("following ends only with an exception")

    async def leave(self) -> None:
        """Finish the calls that were passed on, so that cancelling `run` lets none of them fail."""
        await self._relays.leave()
        if (feed := self._passing.feed) is not None:
            with suppress(TimeoutError, BackupError):
                async with asyncio.timeout(_REPORT_TIMEOUT_S):
                    await feed.sync()

    async def _attempts(self) -> None:
        pause_s = _FIRST_RETRY_S
        while True:
            try:
                await self._attempt()
            except SwitchedError:
                await self._relays.leave()
                raise
            except FollowError as error:
                if self._steps is not None:
                    with suppress(KvClientError):
                        await self._steps.send(FollowRequest(step=FollowRequest.GIVE_UP, text=str(error)))
                raise
            except (KvClientError, BackupError) as error:
                if self._steps is None and _is_refused_login(error):
                    raise FollowError(f"{error}; the follower needs the role root on both sides") from None
                pause_s = min(2 * pause_s, _MAX_RETRY_S) if self._passing.problem else _FIRST_RETRY_S
                cause = "the source was replaced" if isinstance(error, ForeignArchiveError) else error
                self._set_problem(f"the follower can't go on: {cause}")
            await asyncio.sleep(pause_s)

    def _set_problem(self, problem: str) -> None:
        if problem and problem != self._passing.problem:
            log.warning("%s", problem)
        self._passing.problem = problem
        self._relays.report()

    async def _status(self) -> FollowStatusResponse:
        status = await control.status(self._target)
        if status.state.phase == FollowState.SWITCHED:
            raise SwitchedError(status.state)
        if self._steps is not None and status.state.follower != self._id:
            raise FollowError("another follower has taken over")
        return status

    async def _attempt(self) -> None:
        source, status = self._source, await self._status()
        await prefer_voter(self._target)
        header = await current(source)
        if (header.cluster_id, header.revision) == (status.header.cluster_id, 1):
            raise FollowError("a cluster can't follow itself: --from and --endpoints name the same one")
        wanted = FollowState(
            source_id=header.cluster_id,
            source=",".join(source.endpoints),
            follower=self._id,
            attempt=control.new_id(),
            passes_on=self._passes_on,
        )
        attach = FollowRequest(step=FollowRequest.ATTACH, attach=wanted)
        attached = await Steps(self._target, status.state.attempt).send(attach)
        steps = self._steps = Steps(self._target, wanted.attempt)
        self._passing.source_id = header.cluster_id
        state, revision = attached.state, attached.header.revision
        if state.fence_id not in (0, state.switch_id):
            await lift_fence(source, steps, state.fence_id)
        is_filled = state.phase == FollowState.FOLLOWING
        await self._check_history(revision, is_filled=is_filled)
        if self._needs_fill or not is_filled:
            log.info("filling the cluster from a snapshot of %s", wanted.source)
            self._passing.problem = ""
            self._needs_check = self._needs_check or revision > 1
            try:
                await fill(source, steps, revision, self._scratch)
            except BaseException:
                self._passing.problem = "the fill was interrupted"
                raise
            self._needs_fill = False
        await self._follow(steps)

    async def _check_history(self, revision: int, *, is_filled: bool) -> None:
        """Give up if the source was restored to an earlier state, even if it has gone on since."""
        if (reached := (await current(self._source)).revision) < revision:
            raise FollowError(
                f"the source is at revision {reached}, but this cluster has {revision}: the source was"
                f" restored, or has lost data.  {_START_ANEW}"
            )
        if not is_filled or revision == 1:
            return
        # A restore can skip revisions, so there may be no events to wait for.
        with suppress(TimeoutError):
            async with asyncio.timeout(_LAST_REVISION_TIMEOUT_S):
                ours = await events_at(self._target, revision, is_serializable=True)
                theirs = await events_at(self._source, revision)
                if ours and theirs and ours != theirs:
                    raise FollowError(
                        f"the source's revision {revision} differs from this cluster's: the source was"
                        f" restored.  {_START_ANEW}"
                    )

    async def _follow(self, steps: Steps) -> None:
        status = await self._status()
        revision, auth = status.header.revision, (status.auth_revision, status.is_auth_enabled)
        reader = ChangeReader(
            self._source, status.state.source_id, revision, poll_s=_POLL_S, auth=auth, scratch=self._scratch
        )
        feed = self._passing.feed = Feed(reader, steps, revision)
        try:
            await _until_one_fails(feed.read(), feed.write(), self._obey(steps, feed))
        except CompactedError as error:
            if (error.compact_revision or 0) <= feed.revision + 1:
                raise
            self._needs_fill = True
            self._set_problem(
                f"the source has compacted its history up to revision {error.compact_revision}, but this"
                f" cluster has only {feed.revision}; it is filled again from a snapshot"
            )
        finally:
            self._passing.feed = None
            feed.close()

    async def _obey(self, steps: Steps, feed: Feed) -> None:
        """Carry out the requests to switch."""
        await feed.sync()
        self._set_problem("")
        log.info("following at revision %d", feed.revision)
        if self._needs_check:
            self._needs_check = False
            try:
                await compare(self._source, self._target, feed)
            except FollowError as error:
                log.error("after the fill, %s; a switch will be refused", error)
        while True:
            state = (await self._status()).state
            if state.fence_id not in (0, state.switch_id):
                await lift_fence(self._source, steps, state.fence_id)
            elif state.switch_id:
                await Switch(self._source, steps, feed, self._passing, self._max_pause_s).run(state)
            else:
                await asyncio.sleep(_LOOK_S)

    async def _report(self) -> None:
        while True:
            revision = 0
            with suppress(KvClientError, TimeoutError):
                async with asyncio.timeout(_REPORT_TIMEOUT_S):
                    header = await current(self._source)
                revision = header.revision if header.cluster_id == self._passing.source_id else 0
            self._relays.report(revision)
            await asyncio.sleep(_LOOK_S)


def _is_refused_login(error: Exception) -> bool:
    return isinstance(error, AuthenticationFailedError | PermissionDeniedError) or (
        isinstance(error, KvClientError)
        and error.code is StatusCode.INVALID_ARGUMENT
        and error.text == "etcdserver: user name is empty"
    )


async def _until_one_fails(*works: Coroutine[Any, Any, None]) -> None:
    """Run coroutines that end only with an exception.  Raise the first, and cancel the others."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    first = next(task for task in tasks if task in done)
    if first.cancelled():  # grpc raises this if a stream has ended in the middle of a read
        raise BackupError("a stream has ended")
    first.result()
