"""Applies the cluster-wide commands: membership, alarms, cluster version and feature level."""

from collections.abc import Callable
from typing import TypeAlias

from google.protobuf.message import Message

from kvnode.apply.alarms import UNKNOWN_MEMBER, Alarms
from kvnode.apply.checks import (
    check_alarm,
)
from kvnode.apply.cluster_version import ClusterVersion, decode_downgrade, decode_version
from kvnode.apply.commands import (
    CommandKind,
    parse,
)
from kvnode.apply.errors import (
    MalformedCommandError,
)
from kvnode.apply.levels import READER_LEVEL, ClusterLevel, LevelTooLowError
from kvnode.apply.membership import (
    MemberChange,
    MemberRecord,
    Membership,
    decode_member_attributes,
    decode_member_change,
)
from kvnode.mvcc.store import Store
from kvnode.pb.rpc_pb2 import (
    AlarmRequest,
    AlarmResponse,
    AlarmType,
    DowngradeResponse,
    Member,
    MemberAddResponse,
    MemberPromoteResponse,
    MemberRemoveResponse,
    MemberUpdateResponse,
    ResponseHeader,
)
from kvnode.raft.errors import ConfChangeFormatError
from kvnode.raft.types import (
    ConfChange,
    ConfChangeKind,
    decode_conf_change,
)
from kvnode.status import KvError
from kvnode.storage.engine import Engine, WriteBatch

__all__ = ["ClusterCommands", "member_message"]

_Result: TypeAlias = Message | KvError


def member_message(record: MemberRecord) -> Member:
    """Return a member as the message that clients get."""
    return Member(
        ID=record.id,
        name=record.name,
        peerURLs=record.peer_urls,
        clientURLs=record.client_urls,
        isLearner=record.is_learner,
        isReader=record.is_reader,
    )


class ClusterCommands:
    """The cluster's replicated records, and the handlers of the commands that change them.

    A handler either carries out the whole command, or changes nothing and raises or returns a KvError.
    """

    def __init__(self, engine: Engine, store: Store, features: ClusterLevel) -> None:
        self._store = store
        self._batch: WriteBatch = engine.batch()
        self.features = features
        self.membership = Membership.open(engine)
        self.alarms = Alarms.open(engine)
        self.cluster_version = ClusterVersion.open(engine)
        self.has_no_space = False
        #: Whether no majority is known to have the right data, so that all writes are refused.
        self.is_corrupt = False
        #: Whether this cluster replicates another one, or is fenced so that another one can take over.  Only
        #: FOLLOW commands may then change keys, leases and users (see ``following``).
        self.is_following_or_fenced = False
        #: ``is_corrupt`` or ``is_following_or_fenced``.
        self.refuses_writes = False
        #: What has changed since ``begin``.
        self.membership_changed = False
        self.alarms_changed = False
        self._update_alarm_flags()

    def handlers(self) -> dict[int, Callable[[bytes, bool], _Result | None]]:
        return {
            CommandKind.ALARM: self._alarm,
            CommandKind.MEMBER_ATTRIBUTES: self._member_attributes,
            CommandKind.DOWNGRADE: self._downgrade,
            CommandKind.CLUSTER_VERSION: self._cluster_version,
            CommandKind.FEATURE_LEVEL: self._feature_level,
        }

    def begin(self, batch: WriteBatch) -> None:
        """Write into ``batch`` from now on."""
        self._batch = batch
        self.membership_changed = self.alarms_changed = False

    def set_following_or_fenced(self, *, is_on: bool) -> None:
        self.is_following_or_fenced = is_on
        self._update_alarm_flags()

    def _alarm(self, payload: bytes, wants_answer: bool) -> _Result | None:
        request = parse(AlarmRequest, payload)
        check_alarm(request)
        pairs: list[tuple[int, int]] = []
        pair = (request.memberID, request.alarm)
        if request.action == AlarmRequest.AlarmAction.GET:
            pairs = self.alarms.raised(request.alarm)
        elif request.action == AlarmRequest.AlarmAction.ACTIVATE:
            if request.alarm != AlarmType.NONE:
                self.alarms.activate(*pair, self._batch)
                pairs = [pair]
        elif request.action == AlarmRequest.AlarmAction.DEACTIVATE and self.alarms.deactivate(
            *pair, self._batch
        ):
            pairs = [pair]
        if pairs and request.action != AlarmRequest.AlarmAction.GET:
            self.alarms_changed = True
            self._update_alarm_flags()
        if not wants_answer:
            return None
        response = AlarmResponse(header=ResponseHeader(revision=self._store.writer_revision))
        for member_id, alarm in pairs:
            response.alarms.add(memberID=member_id, alarm=AlarmType.ValueType(alarm))
        return response

    def _member_attributes(self, payload: bytes, wants_answer: bool) -> _Result | None:
        attributes = decode_member_attributes(payload)
        refusal = self.membership.check_attributes(attributes)
        if refusal is not None:
            return refusal
        self.membership.apply_attributes(attributes, self._batch)
        self.membership_changed = True
        return MemberUpdateResponse(members=self._members()) if wants_answer else None

    def _downgrade(self, payload: bytes, wants_answer: bool) -> _Result | None:
        target = decode_downgrade(payload)
        refusal = None if target is None else self.cluster_version.check_downgrade(target)
        if refusal is not None:
            return refusal
        self.cluster_version.set_downgrade(target, self._batch)
        return DowngradeResponse(version=str(self.cluster_version.version)) if wants_answer else None

    def _cluster_version(self, payload: bytes, wants_answer: bool) -> _Result | None:
        self.cluster_version.set_version(decode_version(payload), self._batch)
        return DowngradeResponse(version=str(self.cluster_version.version)) if wants_answer else None

    def _feature_level(self, payload: bytes, wants_answer: bool) -> _Result | None:
        self.features.apply(payload, self.membership.members.keys(), self._batch)
        self.membership_changed = True  # the level decides who can be a member
        return ResponseHeader(revision=self._store.writer_revision) if wants_answer else None

    def conf_change(
        self,
        data: bytes,
        is_local: Callable[[int], bool],
        results: list[tuple[int, _Result]],
        accepted: list[ConfChange],
    ) -> None:
        """Apply a membership change, and append it to ``accepted`` unless it is refused.

        If this member proposed the change, append the response or the error to ``results``.
        """
        try:
            change = decode_conf_change(data)
            described = decode_member_change(change)
        except (ConfChangeFormatError, MalformedCommandError):
            return  # the request ID can't be read either, so there is nobody to answer
        refusal = self.membership.check(described)
        if described.is_reader and self.features.level < READER_LEVEL:
            refusal = LevelTooLowError()
        if refusal is None:
            self.membership.apply(described, self._batch)
            self.membership_changed = True
            accepted.append(change)
            self._update_alarm_flags()
        if is_local(described.request_id):
            results.append((described.request_id, refusal or self._change_response(described)))

    def _change_response(self, change: MemberChange) -> Message:
        if change.kind is ConfChangeKind.REMOVE:
            return MemberRemoveResponse(members=self._members())
        if change.is_promotion:
            return MemberPromoteResponse(members=self._members())
        added = member_message(self.membership.members[change.member_id])
        return MemberAddResponse(member=added, members=self._members())

    def _members(self) -> list[Member]:
        return [member_message(record) for record in self.membership.sorted()]

    def _update_alarm_flags(self) -> None:
        self.has_no_space = self.alarms.has_no_space
        corrupt = self.alarms.corrupt_members
        if corrupt:
            voters = {record.id for record in self.membership.voters}
            self.is_corrupt = UNKNOWN_MEMBER in corrupt or 2 * len(voters - corrupt) <= len(voters)
        else:
            self.is_corrupt = False
        self.refuses_writes = self.is_corrupt or self.is_following_or_fenced
