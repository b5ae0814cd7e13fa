"""The follower: the process that replicates a source (etcd or kvcluster) into a target cluster.

It is a client of both, not a Raft follower, and keeps all its state in the target.  One attempt does this:

1.  Attach: register with the target, which then refuses the requests (`Steps`) of earlier attempts.
2.  Fill: copy a snapshot of the source, if the target has no complete copy yet.
3.  Check that the source still has the history from which the copy was made (`HistoryCheck`).
4.  Follow: apply the source's changes (`Feed`), and forward clients' writes to it (`Relays`, `Forwarder`).
5.  Switch, on request: block the source's writes with a `Fence`, and promote the target (`Switch`).

An error ends the attempt, and the next one starts from what the target has.  All calls to the source use one
connection.  A new connection needs a new check, because the source may have been restored meanwhile.
"""

import asyncio
import logging
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.follow.errors import FollowError, SwitchedError
from kvclient._services.pinned import ConnectionLostError, pinned
from kvclient.errors import (
    AuthenticationFailedError,
    ClientClosedError,
    CompactedError,
    KvClientError,
    PermissionDeniedError,
)
from kvnode.backoff import Backoff
from kvnode.pb.follow_pb2 import FollowRequest, FollowState, FollowStatusResponse
from kvnode.status import StatusCode

from kvtools.changes.errors import BackupError, ForeignArchiveError
from kvtools.changes.reader import ChangeReader, current
from kvtools.changes.threads import until_one_fails
from kvtools.migrate.feed import Feed
from kvtools.migrate.fence import Fence, needs_alarm
from kvtools.migrate.forwarding import Forwarder
from kvtools.migrate.proof import HistoryCheck, check_finished_move, has_missed_users
from kvtools.migrate.relays import Relays
from kvtools.migrate.steps import Steps
from kvtools.migrate.switching import Switch, lift_fence
from kvtools.migrate.voters import prefer_voter

__all__ = ["Follower"]

#: How often to report the source's revision, and to look for a request to switch.
_STATUS_INTERVAL_S: Final = 0.5
#: How often to poll leases, users and the compact revision.
_POLL_INTERVAL_S: Final = 1.0
_FIRST_RETRY_S: Final = 0.05
_MAX_RETRY_S: Final = 2.0
_REPORT_TIMEOUT_S: Final = 2.0
#: Check only at every Nth status poll whether another fence or an alarm blocks the source's writes.  In etcd,
#: each check costs a Raft entry.
_TICKS_PER_FENCE_CHECK: Final = 4
_LEVEL_TOO_LOW: Final = (
    "the new cluster needs feature level 2 to follow a source.  Remove a lower --max-feature-level from its"
    " members, and try again once all have run for their --feature-level-delay (15 minutes by default)"
)

log = logging.getLogger(__name__)


class Follower:
    """Fills ``target`` from ``source``, keeps it up to date, and carries out its switch.

    Args:
        passes_on: Whether to forward the target's writes and linearizable reads to the source (--pass-on).
        scratch: The directory for the source's snapshot.
        max_pause_s: A switch is refused if it would stop writes for longer.
        replaces_at: While the copy has this revision, it may be replaced from a source that is not proven to
            be the same.
    """

    def __init__(
        self,
        source: Client,
        target: Client,
        *,
        passes_on: bool = True,
        scratch: Path | None = None,
        max_pause_s: float = 5.0,
        replaces_at: int = 0,
    ) -> None:
        self._source = source
        self._target = target
        self._forwards_requests = passes_on
        self._scratch = scratch
        self._max_pause_s = max_pause_s
        self._id = control.new_id()
        self._forwarder = Forwarder(source)
        self._relays = Relays(target, self._forwarder, self._id)
        #: Set once this follower has attached.
        self._steps: Steps | None = None
        self._replace_copy_at = replaces_at
        self._history_check: HistoryCheck | None = None
        #: The IDs of the switches that have raised an alarm without a member ID at the source; see `Fence`.
        self._alarm_owners: set[int] = set()
        #: Whether another fence or an alarm blocks the source's writes.  The source's revision then says
        #: nothing about the lag.
        self._is_source_blocked = False
        #: False if the target may have switched before this process started.
        self._saw_unswitched = False
        self._backoff = Backoff(_FIRST_RETRY_S, _MAX_RETRY_S)

    async def run(self) -> FollowState:
        """Follow until the cluster has switched, and return its state then.

        Raises:
            FollowError: The cluster can't follow this source, or has another follower now.
        """
        try:
            await until_one_fails(self._reconnect_forever(), self._relays.run(), self._report_forever())
        except SwitchedError as switched:
            self._forwarder.is_fencing = False
            if not switched.state.was_forced:
                await self._warn_of_missed_users()
            return switched.state
        finally:
            if self._forwarder.is_fencing:
                log.error(
                    "a switch is unfinished: the source may refuse writes until a replicator runs again"
                )
        raise AssertionError("following ends only with an exception")

    async def _warn_of_missed_users(self) -> None:
        try:
            async with asyncio.timeout(self._max_pause_s):
                if await has_missed_users(self._source, await control.status(self._target)):
                    log.warning(
                        "users or roles were changed at the source after the switch; repeat that here"
                    )
        except (KvClientError, TimeoutError):
            log.warning("it is unknown whether users were changed at the source after the switch")

    async def leave(self) -> None:
        """Prepare for cancelling `run`: wait for forwarded calls, and for a running switch."""
        await self._relays.leave()
        if (feed := self._forwarder.feed) is not None:
            with suppress(TimeoutError, BackupError):
                async with asyncio.timeout(_REPORT_TIMEOUT_S):
                    await feed.sync()
        with suppress(TimeoutError):
            async with asyncio.timeout(2 * self._max_pause_s):
                while self._forwarder.is_fencing:
                    await asyncio.sleep(_FIRST_RETRY_S)

    async def _reconnect_forever(self) -> None:
        while True:
            try:
                await control.finish_refill(self._target, (await self._checked_status()).state)
                async with pinned(self._source) as source:
                    await self._retry_on_connection(source)
            except SwitchedError:
                await self._relays.leave()
                raise
            except (KvClientError, BackupError) as error:
                await self._back_off(error)

    async def _retry_on_connection(self, source: Client) -> None:
        """Repeat attempts until the connection is lost.  They share one history check, which can be slow."""
        history_check = self._history_check = HistoryCheck(
            source, self._target, self._replace_copy_at, self._scratch
        )
        while True:
            try:
                await self._attempt(history_check)
            except FollowError as error:
                with suppress(KvClientError, FollowError):
                    await self._give_up(source, error)
                raise
            except (ConnectionLostError, ForeignArchiveError):
                self._history_check = None
                with suppress(TimeoutError):  # the writes under way may still get their answers
                    await asyncio.wait_for(self._forwarder.drain(), _STATUS_INTERVAL_S)
                raise
            except (KvClientError, BackupError) as error:
                await self._back_off(error)

    async def _give_up(self, source: Client, error: FollowError) -> None:
        """Store the error in the target, and let the source take writes again."""
        if self._steps is not None:
            await control.give_up(self._target, self._steps.attempt, str(error))
            state = (await control.status(self._target)).state
            if state.phase != FollowState.SWITCHED and _has_stale_fence(state):
                await lift_fence(source, self._steps, state.fence_id, self._alarm_owners)
                self._forwarder.is_fencing = False

    async def _back_off(self, error: Exception) -> None:
        if self._steps is None and _is_refused_login(error):
            raise FollowError(f"{error}; the replicator needs the role root on both sides") from None
        cause = "the source was replaced" if isinstance(error, ForeignArchiveError) else error
        self._set_problem(f"the replicator can't continue: {cause}")
        await asyncio.sleep(self._backoff.take_s())

    def _set_problem(self, problem: str, *, has_rival: bool = False) -> None:
        if problem and problem != self._forwarder.problem:
            log.warning("%s", problem)
        self._forwarder.problem, self._relays.has_rival = problem, has_rival
        self._relays.report()

    async def _checked_status(self) -> FollowStatusResponse:
        """Return the target's status.  Raise if it has switched, or if this follower must stop.

        Also copy from the status whether a switch may have fenced the source, and which switch raised an
        alarm.
        """
        status = await control.status(self._target)
        state = status.state
        if state.phase == FollowState.SWITCHED:
            if not self._saw_unswitched:
                await self._check_finished(state)
            raise SwitchedError(state)
        if self._steps is not None and state.follower != self._id:
            raise FollowError("another replicator has taken over")
        self._saw_unswitched = True
        self._forwarder.is_fencing = bool(state.fence_id)
        if state.alarm_id:
            self._alarm_owners.add(state.alarm_id)
        # The target remembers a failed history check.  Only --replace-copy-at overrides that result.
        if control.has_verdict(state) and status.header.revision != self._replace_copy_at:
            raise FollowError(state.problem)
        return status

    async def _check_finished(self, state: FollowState) -> None:
        """Raise unless the source is still fenced by the target's earlier switch.

        If it is, a supervisor has merely restarted the follower.  If not, somebody expects a new migration.
        """
        try:
            await check_finished_move(self._source, state)
        except (FollowError, KvClientError) as error:
            raise FollowError(
                f"nothing was copied: this cluster took over from {state.source} earlier, at revision"
                f" {state.switched_revision}.  Another move needs a new cluster ({error})"
            ) from None

    async def _attempt(self, history_check: HistoryCheck) -> None:
        source = history_check.source
        forwarder = self._forwarder
        steps, state = await self._attach(history_check)
        if _has_stale_fence(state):
            await lift_fence(source, steps, state.fence_id, self._alarm_owners)
        await control.finish_refill(self._target, state)
        status = await self._checked_status()
        if status.state.phase == FollowState.FILLING:
            forwarder.problem = ""
            await history_check.finish_fill(steps, status)
        if not history_check.is_proven:
            forwarder.problem = "the replicator is comparing the source's history with the copy"
            self._relays.report()
        await history_check.prepare(steps, await self._checked_status())
        if steps.attempt > control.UNCHECKED:
            # An attempt ID above UNCHECKED marks the copy as not yet compared with the source.  The
            # comparison has now passed, so start a new attempt, whose ID clears the mark.
            return
        forwarder.source = source
        forwarder.source_id = state.source_id
        await self._follow(history_check, steps)

    async def _attach(self, history_check: HistoryCheck) -> tuple[Steps, FollowState]:
        source = history_check.source
        status = await self._checked_status()
        if not status.has_level_2:
            raise FollowError(_LEVEL_TOO_LOW)
        await prefer_voter(self._target)
        header = await current(source)
        # Clusters that were started with the same flags share an ID, so the ID alone proves nothing.  A new
        # target is empty (revision 1), so a source with a higher revision is another cluster.
        if (header.cluster_id, header.revision) == (status.header.cluster_id, 1):
            raise FollowError("a cluster can't follow itself: --from and --endpoints name the same one")
        new_state = FollowState(
            source_id=header.cluster_id,
            source=",".join(self._source.endpoints),
            follower=self._id,
            attempt=history_check.new_attempt(status),
            passes_on=self._forwards_requests,
        )
        attach = FollowRequest(step=FollowRequest.ATTACH, attach=new_state, revision=self._replace_copy_at)
        attached = await Steps(self._target, status.state.attempt).send(attach)
        self._steps = Steps(self._target, new_state.attempt)
        return self._steps, attached.state

    async def _follow(self, history_check: HistoryCheck, steps: Steps) -> None:
        source = history_check.source
        status = await self._checked_status()
        revision = status.header.revision
        auth = (status.auth_revision, status.is_auth_enabled) if history_check.has_users else None
        reader = ChangeReader(
            source,
            status.state.source_id,
            revision,
            poll_s=_POLL_INTERVAL_S,
            auth=auth,
            scratch=self._scratch,
        )
        # The target's quota rules are unknown, so the first poll must send the source's.
        reader.emitted_quotas = None
        await history_check.store_mark(steps, revision)
        feed = self._forwarder.feed = Feed(reader, steps, revision)
        try:
            await until_one_fails(
                feed.read(),
                feed.write(),
                self._serve_switches(history_check, steps, feed),
                history_check.store_marks_forever(steps, feed),
            )
        except CompactedError as error:
            if (error.compact_revision or 0) <= feed.revision + 1:
                raise
            history_check.needs_refill = True
            self._set_problem(
                f"the source has compacted its history up to revision {error.compact_revision}, but this"
                f" cluster has only {feed.revision}; resyncing from a snapshot"
            )
        finally:
            self._forwarder.feed = None
            feed.close()

    async def _serve_switches(self, history_check: HistoryCheck, steps: Steps, feed: Feed) -> None:
        """Poll the target for a request to switch, and carry it out.

        The same loop lifts stale fences, and looks for other fences.
        """
        source = history_check.source
        await feed.sync()
        history_check.has_users = True
        self._backoff.reset()
        log.info("following at revision %d", feed.revision)
        for tick in count():
            state = (await self._checked_status()).state
            if self._is_source_blocked or tick % _TICKS_PER_FENCE_CHECK == 0:
                await self._check_other_fences(source, state)
            if _has_stale_fence(state):
                await lift_fence(source, steps, state.fence_id, self._alarm_owners)
            elif state.switch_id:
                await Switch(source, steps, feed, self._forwarder, self._max_pause_s, self._alarm_owners).run(
                    state
                )
            else:
                await asyncio.sleep(_STATUS_INTERVAL_S)

    async def _check_other_fences(self, source: Client, state: FollowState) -> None:
        """Report whether another cluster's switch, or an alarm, blocks the source's writes.

        Also update ``spares_probes``: whether the source can be fenced without an alarm, which would fail its
        health probes.
        """
        self._forwarder.spares_probes = not await needs_alarm(source)
        fence = Fence(source, state.fence_id, self._alarm_owners)
        obstacle = await fence.obstacle()
        self._is_source_blocked = bool(obstacle)
        self._set_problem(obstacle, has_rival=bool(obstacle) and await fence.has_rival())

    async def _report_forever(self) -> None:
        while True:
            self._relays.report(await self._source_revision())
            await asyncio.sleep(_STATUS_INTERVAL_S)

    async def _source_revision(self) -> int:
        """Return the source's revision, from which members compute their lag; 0 if it can't be trusted."""
        history_check = self._history_check
        loop = asyncio.get_running_loop()
        if (
            history_check is not None
            and (history_check.is_proven or history_check.is_filling)
            and not self._is_source_blocked
        ):
            deadline_s = loop.time() + _REPORT_TIMEOUT_S
            with suppress(KvClientError, ClientClosedError, TimeoutError):
                async with asyncio.timeout_at(deadline_s):
                    header = await current(history_check.source)
                if loop.time() < deadline_s:  # this process may have been frozen
                    return header.revision
        return 0


def _has_stale_fence(state: FollowState) -> bool:
    """Whether a switch that was refused may have left its fence at the source."""
    return state.fence_id not in (0, state.switch_id)


def _is_refused_login(error: Exception) -> bool:
    return isinstance(error, AuthenticationFailedError | PermissionDeniedError) or (
        isinstance(error, KvClientError)
        and error.code is StatusCode.INVALID_ARGUMENT
        and error.text == "etcdserver: user name is empty"
    )
