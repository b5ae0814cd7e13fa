"""A source, and a follower that copies it into the simulated cluster and then switches.

The source is one state machine that never fails. The follower stands in for `kvctl migrate`, whose gRPC can't
be simulated, and takes the same steps. The source's revisions enter the history first, so the usual checks of
writes, reads, watches and leases hold across both stores.
"""

from collections.abc import Callable, Generator
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from google.protobuf.message import Message
from kvnode.apply.applier import Applier
from kvnode.apply.changes import Change, Kind, encode_events, encode_leases
from kvnode.apply.commands import CommandKind
from kvnode.apply.errors import CorruptClusterError
from kvnode.mvcc.hashing import RevisionHash
from kvnode.mvcc.store import Store
from kvnode.pb import rpc_pb2 as rpc
from kvnode.pb.follow_pb2 import (
    FollowRequest,
    FollowResponse,
    FollowState,
    FollowStatusRequest,
    FollowStatusResponse,
    RelayAnswer,
    RelayCall,
    RelayRequest,
)
from kvnode.pb.kv_pb2 import Event, KeyValue
from kvnode.server.follow.relay import Link
from kvnode.status import KvError, StatusCode
from kvtest.hunts.request_maker import Request
from kvtest.members.called_services import Call
from kvtest.members.state_machine import StateMachine
from kvtest.raft.invariants import InvariantBrokenError
from kvtest.sim.process import Process
from kvtools.migrate.filling import fill_requests

if TYPE_CHECKING:
    from kvtest.sim.world import SimWorld

__all__ = ["VOID_TTL_S", "SimFollower", "Source"]

#: Yields a request and gets its response, or yields the seconds to sleep.
_Work = Generator[Message | float, Any, Any]
#: The source's answer to a renewal after the switch. No client may get it.
VOID_TTL_S = 1_000_000
_PART_BYTES = 3000
_TIMEOUT_S = 1.0
#: A member would refuse these steps again, so the real follower would give up.
_FINAL = (StatusCode.DATA_LOSS, StatusCode.INVALID_ARGUMENT, StatusCode.INTERNAL)


class Source:
    """Like etcd with a CORRUPT alarm, a fenced source still answers reads and renews leases."""

    def __init__(self, world: "SimWorld") -> None:
        self._world = world
        self._machine = StateMachine()
        self.store, self.lessor = self._machine.applier.store, self._machine.applier.lessor
        self.lessor.promote(world.now_s, 0.0)
        self.is_fenced = self._is_replaced = False

    def write(self, kind: CommandKind, payload: bytes) -> Message | KvError:
        if self.is_fenced:
            return CorruptClusterError()
        try:
            return self._machine.raw(kind, payload)
        except KvError as error:
            return error
        finally:
            self._world.history.changed(0, self._machine.batches.pop().changes)

    def compact(self) -> None:
        revision = self.store.current_revision - self._world.rng.choice([0, 1, 5, 20])
        if revision > max(self.store.compact_revision, 1) and not self.is_fenced:
            self._machine.compact(revision, finish=self._world.rng.random() < 0.8)

    def expire(self) -> None:
        if not self.is_fenced:
            for lease_id in self.lessor.expired(self._world.now_s, 10):
                self.write(CommandKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease_id).SerializeToString())

    def answer(self, call: RelayCall) -> RelayAnswer:
        """Carry out a call that a member has passed on."""
        result: Message | KvError
        if call.method == RelayCall.REVISION:
            result = rpc.RangeResponse(header=rpc.ResponseHeader(revision=self.store.current_revision))
        elif call.method == RelayCall.LEASE_KEEP_ALIVE:
            lease_id = rpc.LeaseKeepAliveRequest.FromString(call.request).ID
            ttl_s = VOID_TTL_S if self._is_replaced else self.lessor.renew(lease_id, self._world.now_s)
            result = rpc.LeaseKeepAliveResponse(TTL=ttl_s)
        else:
            result = self.write(CommandKind[RelayCall.Method.Name(call.method)], call.request)
        if isinstance(result, KvError):
            is_fenced = isinstance(result, CorruptClusterError)
            return RelayAnswer(id=call.id, code=result.code, text=result.message, may_repeat=is_fenced)
        return RelayAnswer(id=call.id, response=result.SerializeToString())

    def fill(self, revision: int) -> list[FollowRequest]:
        """Return the steps that bring a cluster from ``revision`` to the current state."""
        store = self.store
        records = self._machine.engine.iterate()
        return list(fill_requests(records, store.current_revision, store.compact_revision, revision))

    def changes(self, revision: int, *, has_leases: bool) -> bytes:
        """Return all changes after ``revision``."""
        changes = []
        for main, group in groupby(self.store.changes_since(revision + 1), attrgetter("main")):
            events = [
                Event(
                    type=Event.DELETE if each.is_deletion else Event.PUT, kv=KeyValue.FromString(each.record)
                )
                for each in group
            ]
            changes.append(Change(Kind.EVENTS, main, 0, encode_events(events)))
        if has_leases:
            ttls_s = {lease_id: self.lessor.get(lease_id).ttl_s for lease_id in self.lessor.ids()}
            changes.append(Change(Kind.ALL_LEASES, 0, 0, encode_leases(ttls_s)))
        changes.append(Change(Kind.COMPACTION, 0, 0, self.store.compact_revision.to_bytes(8, signed=True)))
        return b"".join(change.encode() for change in changes)

    def check(self, member_id: int, applier: Applier) -> None:
        """Compare a member with the source, if they are at the same revision."""
        store, state = applier.store, applier.following.state
        if state.phase == FollowState.SWITCHED:
            self._is_replaced = True
            if not self.is_fenced or state.switched_revision != self.store.current_revision:
                raise InvariantBrokenError(f"member {member_id} has switched, but the source goes on")
        elif applier.lessor.is_primary and state.phase == FollowState.FOLLOWING:
            raise InvariantBrokenError(f"member {member_id} lets leases expire while it follows")
        elif state.phase == FollowState.FOLLOWING and _position(store) == _position(self.store):
            self._world.counts["compared with the source"] += 1
            if _content(applier) != _content(self._machine.applier):
                raise InvariantBrokenError(f"member {member_id} differs from the source")


def _position(store: Store) -> tuple[int, int]:
    return store.current_revision, store.compact_revision


def _content(applier: Applier) -> tuple[object, ...]:
    lessor = applier.lessor
    leased = {key: lease_id for lease_id in lessor.ids() for key in lessor.get(lease_id).keys}
    return RevisionHash(applier.store).finish(), len(applier.store), leased


class _Call(Call):
    def __init__(self, done: Callable[["_Call"], None]) -> None:
        super().__init__(Request("", ()), {})
        self._done = done

    def fail(self, code: StatusCode, message: str) -> None:
        super().fail(code, message)
        self._done(self)


class SimFollower:
    """The follower. It is killed at random moments, and the next one has only what the cluster knows."""

    def __init__(self, world: "SimWorld") -> None:
        self._world, self._rng = world, world.rng
        self.source = Source(world)
        #: 0 while no follower runs.
        self._id = 0
        self._attempt = 0
        self._work: _Work | None = None
        self._links: dict[Process, Link] = {}
        self._switch_at_s = world.now_s + world.plan.seconds * self._rng.uniform(0.4, 0.8)
        world.after(1.0, self._start)
        world.after(0.0, self._relay)

    def kill(self) -> None:
        if self._id:
            self._world.note("follower killed")
            self._id, self._work = 0, None
            for process, link in self._links.items():
                process.call(partial(process.member.forwarder.relay.close, link))
            self._links = {}
            self._world.after(self._world.chance.choice([0.01, 0.3, 1.5]), self._start)

    def _start(self) -> None:
        if self._rng.random() < 0.6:
            self.source.compact()
        self._id = self._rng.randrange(1, 1 << 63)
        self._begin()

    # Calls that members pass on. These go on after the switch, as if the follower hadn't heard of it.

    def _relay(self) -> None:
        self.source.expire()
        for process in self._world.up() if self._id else ():
            following = process.applier.following
            if following.is_on and not process.is_frozen:
                if process not in self._links:
                    self._links[process] = process.member.forwarder.relay.open()
                link = self._links[process]
                self._tell(process, link, RelayRequest(follower=self._id))
                while link.unsent:
                    answer = partial(self._answer, process, link, link.unsent.popleft())
                    self._world.after(self._rng.random() * 0.02, answer)
        self._world.after(0.03, self._relay)

    def _answer(self, process: Process, link: Link, call: RelayCall) -> None:
        self._world.note("passed on", process.member_id, RelayCall.Method.Name(call.method))
        self._tell(process, link, RelayRequest(answers=[self.source.answer(call)]))

    def _tell(self, process: Process, link: Link, message: RelayRequest) -> None:
        if self._links.get(process) is link and process.is_serving:
            process.call(partial(process.member.forwarder.relay.take, link, message))

    # Steps. The first error ends an attempt, although its request may still be applied.

    def _begin(self) -> None:
        self._work = self._follow()
        self._go_on(self._work, None)

    def _go_on(self, work: _Work, response: Message | None) -> None:
        if work is not self._work:
            return
        if response is not None and response.state.phase == FollowState.SWITCHED:
            self._world.note("switched", response.state.switched_revision)
            return
        request = work.send(response)
        if isinstance(request, float):
            self._world.after(request, partial(self._go_on, work, None))
            return
        is_step, is_over = isinstance(request, FollowRequest), False

        def end(call: _Call | None) -> None:
            nonlocal is_over
            was_over, is_over = is_over, True
            if call is not None and call.status[0] in _FINAL:
                raise InvariantBrokenError(f"a step of the follower was refused: {call.status}")
            if was_over or work is not self._work:
                return
            if call is not None and call.answers:
                self._go_on(
                    work, (FollowResponse if is_step else FollowStatusResponse).FromString(call.answers[0])
                )
            else:
                self._world.note("attempt failed", call and call.status)
                self._world.after(0.1, lambda: work is self._work and self._begin())

        self._world.after(0.02 if self._rng.random() < 0.02 else _TIMEOUT_S, partial(end, None))
        if up := self._world.up():
            process = (self._rng.random() < 0.7 and self._world.leader()) or self._rng.choice(up)
            handler = process.method(f"/kvcluster.Follow/{'Step' if is_step else 'Status'}").handler
            call = _Call(lambda call: self._world.after(0.001, partial(end, call)))
            process.call(partial(handler, request.SerializeToString(), call))

    def _step(self, request: FollowRequest) -> _Work:
        request.attempt = self._attempt
        data = request.SerializeToString()
        if len(data) <= _PART_BYTES:
            return (yield request)
        for start in range(0, len(data), _PART_BYTES):
            end = start + _PART_BYTES
            part = FollowRequest(step=FollowRequest.PART, data=data[start:end], is_last=end >= len(data))
            part.attempt = self._attempt
            response = yield part
        return response

    def _follow(self) -> _Work:
        world, source = self._world, self.source
        self._attempt = (yield FollowStatusRequest()).state.attempt
        wanted = FollowState(
            source_id=1, follower=self._id, attempt=self._rng.randrange(1, 1 << 63), passes_on=True
        )
        response = yield from self._step(FollowRequest(step=FollowRequest.ATTACH, attach=wanted))
        self._attempt = wanted.attempt
        while True:
            state, revision = response.state, response.header.revision
            if state.fence_id not in (0, state.switch_id):
                source.is_fenced = False
                world.note("fence lifted")
                response = yield from self._step(FollowRequest(step=FollowRequest.FENCE))
            elif state.phase == FollowState.FILLING or source.store.compact_revision > revision + 1:
                for request in source.fill(revision):
                    world.note(FollowRequest.Step.Name(request.step).lower())
                    response = yield from self._step(request)
            elif state.switch_id:
                response = yield from self._switch(state.switch_id, revision)
            elif world.now_s > self._switch_at_s:
                switch_id = self._rng.randrange(1, 1 << 63)
                response = yield FollowRequest(step=FollowRequest.ASK_SWITCH, switch_id=switch_id)
            else:
                data = source.changes(revision, has_leases=self._rng.random() < 0.3)
                response = yield from self._step(FollowRequest(step=FollowRequest.CHANGES, data=data))
                yield self._rng.random() * 0.05

    def _switch(self, switch_id: int, revision: int) -> _Work:
        world, source = self._world, self.source
        response = yield from self._step(FollowRequest(step=FollowRequest.FENCE, switch_id=switch_id))
        source.is_fenced = True
        if source.store.compact_revision > revision + 1:
            return response
        yield from self._step(
            FollowRequest(step=FollowRequest.CHANGES, data=source.changes(revision, has_leases=True))
        )
        promote = FollowRequest(
            step=FollowRequest.PROMOTE,
            switch_id=switch_id,
            revision=source.store.current_revision,
            attempt=self._attempt,
        )
        if not world.is_calm and self._rng.random() < 0.5:
            world.faults.partition()  # so that some members hear of the switch late
        if world.is_calm or self._rng.random() < 0.5:
            return (yield promote)
        # The switch times out, and its refusal races with the promotion.
        if up := world.up():
            late = self._rng.choice(up)
            handler = late.method("/kvcluster.Follow/Step").handler
            promoting = partial(handler, promote.SerializeToString(), _Call(lambda _: None))
            world.after(self._rng.choice([0.0, 0.02, 0.3]), lambda: late.is_serving and late.call(promoting))
        self._switch_at_s = world.now_s + 1.0
        return (yield FollowRequest(step=FollowRequest.REFUSE_SWITCH, switch_id=switch_id))
