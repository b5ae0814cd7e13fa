"""Applies FOLLOW commands, which replicate another cluster, the *source*, into this one.

An outside process, the *replicator* (``kvctl migrate``, called follower in the protocol), sends the commands.
Each has one step; ``follow.proto`` describes them.  The replicator first *fills* this cluster from a snapshot
of the source, and then sends the source's changes.  At the *switch*, a *fence* stops the source's writes, and
this cluster takes over.

Neither a second replicator nor a delayed request may apply anything twice.  So a replicator attaches with a
random *attempt* ID, and only steps with the latest ID may change data.  The cluster's revision is the
replicator's position, so a step with changes writes nothing else.

A *refill* catches up from a newer snapshot.  Its steps can be *staged*: stored first, and applied later
(``staged_refill``).
"""

from typing import Final

from google.protobuf.message import Message

from kvnode.apply.cluster_commands import ClusterCommands
from kvnode.apply.commands import parse
from kvnode.apply.copying import Copying
from kvnode.apply.errors import ApplyError, CorruptClusterError, MalformedCommandError, NoSpaceError
from kvnode.apply.levels import HISTORY_LEVEL
from kvnode.apply.staged_refill import FILL_STEPS, StagedRefill
from kvnode.auth.store import AuthStore
from kvnode.base.steps import Steps
from kvnode.lease.lessor import Lessor
from kvnode.mvcc.compaction import NEVER_COMPACTED
from kvnode.mvcc.store import Store
from kvnode.pb.follow_pb2 import FollowRequest, FollowResponse, FollowState
from kvnode.status import KvError, ReasonCode, StatusCode
from kvnode.storage.engine import ReadView, WriteBatch
from kvnode.storage.keyspace import meta_key, prefix_end
from kvnode.storage.seal import FIRST_REVISION

__all__ = [
    "FENCE_STEPS",
    "FOLLOW_KEY",
    "FillingError",
    "FollowRefusedError",
    "Following",
    "FollowingError",
    "read_state",
]

#: The key of the stored ``FollowState``.  A large request arrives in parts, whose keys have this prefix too.
FOLLOW_KEY: Final = meta_key("follow")
_PART_PREFIX: Final = FOLLOW_KEY + b"/"
_STAGED_PREFIX: Final = FOLLOW_KEY + b"-staged/"
#: Enough for a revision that deletes millions of keys.
_MAX_PARTS_BYTES: Final = 1 << 30
_MAX_TEXT_CHARACTERS: Final = 2000
_ACTIVE_PHASES: Final = (FollowState.FILLING, FollowState.FOLLOWING)
#: The steps that a cluster receives when it is the source of another cluster.
FENCE_STEPS: Final = (FollowRequest.STOP_WRITES, FollowRequest.RESUME_WRITES)


class FollowingError(ApplyError):
    """A cluster that follows a source refuses all other writes."""

    code = StatusCode.FAILED_PRECONDITION
    text = "this cluster follows another one; make the change there, or after `kvctl migrate switch`"


class FillingError(ApplyError):
    """The data is incomplete."""

    code = StatusCode.UNAVAILABLE
    text = "this cluster has not finished its initial sync; see `kvctl migrate status`"


class FollowRefusedError(ApplyError):
    """A step was refused, and retrying it won't help."""

    code = StatusCode.FAILED_PRECONDITION
    prefix = ""


class _StaleStepError(ApplyError):
    code = StatusCode.ABORTED
    prefix = ""
    text = "the step is out of date"


def read_state(view: ReadView) -> FollowState:
    return FollowState.FromString(view.get(FOLLOW_KEY) or b"")


class Following:
    """Applies FOLLOW commands.  The public attributes change only when a batch has ended."""

    def __init__(
        self, store: Store, lessor: Lessor, auth: AuthStore, cluster: ClusterCommands, copying: Copying
    ) -> None:
        self._store = store
        self._lessor = lessor
        self._auth = auth
        self._cluster = cluster
        self._copying = copying
        #: Includes the changes of the open write batch.  The public ``state`` has only written batches.
        self._state = read_state(store.engine)
        self._parts = [part for _, part in store.engine.iterate(_PART_PREFIX, prefix_end(_PART_PREFIX))]
        self._staged = StagedRefill(store.engine, _STAGED_PREFIX, self._state)
        self.state = FollowState()
        #: Whether the cluster is being filled or follows.
        self.is_on = self.is_filling = False
        #: Whether a batch has written snapshot records or skipped revisions, which produces no watch
        #: events.  ``State`` resets it.
        self.has_filled = False
        self._update_write_block()
        self.end()

    def end(self) -> None:
        """Publish the results of a batch that was written."""
        self._staged.end_batch()
        self.state = FollowState()
        self.state.CopyFrom(self._state)
        self.is_on = self.state.phase in _ACTIVE_PHASES
        self.is_filling = self.state.phase == FollowState.FILLING

    @property
    def has_level_2(self) -> bool:
        """Whether the cluster has feature level 2 (see ``levels``).

        Below it, the steps and fields that level 2 added must change nothing, so that a log replays alike.
        """
        return self._cluster.features.level >= HISTORY_LEVEL

    @property
    def is_empty(self) -> bool:
        """Whether the cluster has never followed, and has no keys, leases or users."""
        store, auth = self._store, self._auth
        return (
            self._state.phase == FollowState.NONE
            and not self._state.fenced_by
            and (store.writer_revision, store.writer_compact_revision) == (FIRST_REVISION, NEVER_COMPACTED)
            and not (len(self._lessor) or auth.user_names() or auth.role_names())
        )

    @property
    def has_no_source_yet(self) -> bool:
        """Like ``is_empty``, for clients: it stays true until the batch that attaches a source has ended."""
        is_attaching = self.state.phase == FollowState.NONE and self._state.phase != FollowState.NONE
        return self.is_empty or is_attaching

    @property
    def has_complete_data(self) -> bool:
        """False during a fill, when a backup would look complete but lack data."""
        return not self.is_filling and self.writer_phase != FollowState.FILLING

    @property
    def writer_phase(self) -> FollowState.Phase.ValueType:
        """The phase, including the changes of the open batch."""
        return self._state.phase

    @property
    def writer_was_forced(self) -> bool:
        return self._state.was_forced

    @property
    def writer_is_fenced(self) -> bool:
        """Whether a switch has blocked this cluster's writes, including the changes of the open batch."""
        return self._state.fenced_by != 0

    def refusal(self) -> ApplyError:
        """Return the error for a change that only FOLLOW commands may make at present."""
        if not self._state.fenced_by:
            return FollowingError()
        text = f"this cluster was switched to {self._state.replaced_by}; write there"
        return FollowRefusedError(f"{text} {ReasonCode.SWITCHED.tag()}")

    def check_empty(self) -> None:
        if not self.is_empty:
            raise FollowRefusedError(
                f"only a new cluster can follow, but this one is at revision {self._store.writer_revision}"
                f" and has {len(self._lessor)} leases, {len(self._auth.user_names())} users"
                f" and {len(self._auth.role_names())} roles"
            )

    def steps(self, payload: bytes, batch: WriteBatch) -> Steps[Message | KvError | None]:
        """Carry out one command."""
        before = self._state.SerializeToString()
        result: FollowResponse | KvError
        try:
            yield from self._step(parse(FollowRequest, payload), batch)
        except ApplyError as refusal:
            result = refusal.without_frames()
        else:
            result = FollowResponse(state=self._state)
            result.header.revision = self._store.writer_revision
        if (after := self._state.SerializeToString()) != before:
            batch.put(FOLLOW_KEY, after)
            self._update_write_block()
        return result

    def _update_write_block(self) -> None:
        self._cluster.set_following_or_fenced(
            is_on=self._state.phase in _ACTIVE_PHASES or bool(self._state.fenced_by)
        )

    def _step(self, request: FollowRequest, batch: WriteBatch) -> Steps[None]:
        state = self._state
        if request.step == FollowRequest.ATTACH:
            self._attach(request, batch)
        elif request.step in FENCE_STEPS and self.has_level_2:
            self._fence(request)
        elif state.phase == FollowState.NONE:
            raise FollowRefusedError("this cluster follows no source")
        elif state.phase == FollowState.SWITCHED:
            return  # the response reports the phase
        elif request.step == FollowRequest.ASK_SWITCH:
            self._check_filled()
            if not state.switch_id:
                state.switch_id = request.switch_id
                state.skips_hash = request.skips_hash
                state.refusal = ""
        elif request.step == FollowRequest.REFUSE_SWITCH:
            if state.switch_id == request.switch_id != 0:
                state.switch_id = 0
                state.refusal = request.text[:_MAX_TEXT_CHARACTERS]
        elif request.step == FollowRequest.FORCE_SWITCH:
            self._check_filled()
            state.was_forced = True
            self._promote(request, batch)
        elif request.step == FollowRequest.UNSTAGE and self.has_level_2:
            yield from self._unstage(request.attempt, batch)
        else:
            yield from self._step_of_attempt(request, batch)

    def _step_of_attempt(self, request: FollowRequest, batch: WriteBatch) -> Steps[None]:
        """Carry out a step that needs the current attempt ID.  Join a large request from its parts."""
        if request.attempt != self._state.attempt:
            raise _StaleStepError
        if request.step != FollowRequest.PART:
            yield from self._replicator_step(request, batch)
        elif request.is_last:
            joined_request = b"".join((*self._parts, request.data))
            self._drop_parts(batch)
            yield from self._replicator_step(parse(FollowRequest, joined_request), batch)
        elif sum(map(len, self._parts)) + len(request.data) > _MAX_PARTS_BYTES:
            raise FollowRefusedError(f"one revision of the source has more than {_MAX_PARTS_BYTES} bytes")
        else:
            batch.put(_part_key(len(self._parts)), request.data)
            self._parts.append(request.data)

    def _replicator_step(self, request: FollowRequest, batch: WriteBatch) -> Steps[None]:
        state = self._state
        if request.step == FollowRequest.GIVE_UP:
            state.problem = request.text[:_MAX_TEXT_CHARACTERS]
        elif request.step == FollowRequest.FENCE:
            if request.switch_id not in (0, state.switch_id):
                raise _StaleStepError
            state.fence_id = request.switch_id
        elif request.step == FollowRequest.NOTE and self.has_level_2:
            state.alarm_id = request.switch_id or state.alarm_id
            self._record_progress(request)
        else:
            yield from self._data_step(request, batch)
            if request.step in FILL_STEPS:  # the data has changed, so any staged steps no longer apply
                self._staged.clear(batch)

    def _unstage(self, attempt: int, batch: WriteBatch) -> Steps[None]:
        """Apply the oldest staged step."""
        state = self._state
        if state.staged_steps:
            # Only the current replicator may begin to apply staged steps, because only it knows that all of
            # them are stored.
            if state.phase == FollowState.FOLLOWING and attempt != state.attempt:
                raise _StaleStepError
            yield from self._data_step(self._staged.first(), batch)
            self._staged.drop_first(batch)

    def _data_step(self, request: FollowRequest, batch: WriteBatch) -> Steps[None]:
        state, copying = self._state, self._copying
        if self._cluster.is_corrupt:
            raise CorruptClusterError
        if self._cluster.has_no_space:
            raise NoSpaceError
        if request.step == FollowRequest.STAGE and state.phase == FollowState.FOLLOWING and self.has_level_2:
            self._staged.append(request.data, batch)
        elif request.step in (FollowRequest.FILL, FollowRequest.REFILL):
            self.has_filled = True
            yield from copying.forget_usage(batch)
            if request.step == FollowRequest.FILL:
                yield from copying.fill(request.data)
            else:
                was_complete = state.phase == FollowState.FOLLOWING
                yield from copying.refill(request.data, request.kept, must_have_kept=was_complete)
            if state.switch_id:
                state.switch_id = 0
                state.refusal = "the cluster had to be filled again"
            state.phase = FollowState.FILLING
            self._record_progress(request)
        elif request.step == FollowRequest.END_FILL and state.phase == FollowState.FILLING:
            self.has_filled = True
            yield from copying.end_fill(request.revision, request.data, batch)
            state.phase = FollowState.FOLLOWING
        elif request.step == FollowRequest.CHANGES and state.phase == FollowState.FOLLOWING:
            yield from copying.changes(request.data, batch)
        elif request.step == FollowRequest.CHANGES:
            copying.users(request.data)
        elif request.step == FollowRequest.PROMOTE:
            # The same switch must have been requested, and have fenced the source.
            is_asked = state.switch_id == state.fence_id == request.switch_id != 0
            if not is_asked or request.revision != self._store.writer_revision:
                raise _StaleStepError
            state.pause_ms = request.pause_ms
            self._promote(request, batch)
        else:
            raise MalformedCommandError(f"step {request.step} in phase {state.phase}")

    def _attach(self, request: FollowRequest, batch: WriteBatch) -> None:
        state, attach = self._state, request.attach
        if state.phase == FollowState.SWITCHED:
            return
        if not (attach.attempt and attach.follower and attach.source_id):
            raise MalformedCommandError("a replicator without its IDs")
        if request.attempt != state.attempt:
            raise _StaleStepError
        if state.phase == FollowState.NONE:
            self.check_empty()
            state.phase = FollowState.FILLING
        if state.phase == FollowState.FILLING and self._store.writer_revision == FIRST_REVISION:
            state.source_id = attach.source_id  # nothing was copied yet
        elif attach.source_id != state.source_id:
            raise FollowRefusedError(
                f"this cluster follows cluster {state.source_id:x}, but the source is {attach.source_id:x}:"
                f" the endpoints are wrong, or the source was restored {ReasonCode.OTHER_SOURCE.tag()}"
            )
        state.follower = attach.follower
        state.attempt = attach.attempt
        state.passes_on = attach.passes_on
        state.source = attach.source[:_MAX_TEXT_CHARACTERS]
        state.problem = ""
        self._drop_parts(batch)
        if state.phase == FollowState.FOLLOWING:
            self._staged.clear(batch)

    def _record_progress(self, request: FollowRequest) -> None:
        if self.has_level_2:
            state = self._state
            if request.source_mark:
                state.source_mark = request.source_mark
                state.is_unchecked = request.is_unchecked
            state.synced_ms = request.synced_ms or state.synced_ms
            state.source_revision = request.source_revision or state.source_revision

    def _fence(self, request: FollowRequest) -> None:
        """Block or unblock this cluster's writes.  A fence belongs to the switch that has set it."""
        state, owner = self._state, request.switch_id
        if request.step == FollowRequest.RESUME_WRITES:
            # Remember the switch, so that its delayed STOP_WRITES can't set the fence again.
            state.lifted_id = owner
            if state.fenced_by == owner:
                state.fenced_by, state.replaced_by = 0, ""
        elif state.fenced_by not in (0, owner):
            raise FollowRefusedError(f"the source was already switched to {state.replaced_by}")
        # Behind a proxy, a replicator fences with a CORRUPT alarm, so this may be another switch's fence.
        elif self._cluster.alarms.corrupt_members:
            raise FollowRefusedError("the source has a CORRUPT alarm")
        elif state.phase in _ACTIVE_PHASES:
            raise FollowRefusedError(f"the source itself follows {state.source}")
        elif owner in (0, state.lifted_id):
            raise FollowRefusedError("the fence of this switch was lifted")
        else:
            state.fenced_by = owner
            state.replaced_by = request.text[:_MAX_TEXT_CHARACTERS]

    def _check_filled(self) -> None:
        if self._state.phase == FollowState.FILLING:
            raise FollowRefusedError("the initial sync is still running, so the cluster's data is incomplete")
        if self._state.is_unchecked:
            raise FollowRefusedError(
                "the initial sync was interrupted, and no replicator has verified it yet"
            )

    def _promote(self, request: FollowRequest, batch: WriteBatch) -> None:
        state = self._state
        state.phase = FollowState.SWITCHED
        state.switched_revision = self._store.writer_revision
        state.switch_id = 0
        state.refusal = ""
        state.problem = ""
        self._record_progress(request)
        self._staged.clear(batch)
        self._drop_parts(batch)

    def _drop_parts(self, batch: WriteBatch) -> None:
        for number in range(len(self._parts)):
            batch.delete(_part_key(number))
        self._parts = []


def _part_key(number: int) -> bytes:
    return _PART_PREFIX + number.to_bytes(8, "big")
