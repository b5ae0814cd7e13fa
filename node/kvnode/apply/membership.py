"""The members of the cluster, as recorded in the log.

The membership is part of the replicated state.  Every change is checked again when it is applied, so all
members refuse the same changes, even if the proposer's view was out of date.
"""

import json
import struct
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kvnode.apply.errors import (
    ApplyError,
    MalformedCommandError,
    MemberIdExistsError,
    MemberNotFoundError,
    MemberNotLearnerError,
    NotEnoughVotersError,
    PeerUrlExistsError,
    ReaderPromotionError,
    TooManyLearnersError,
)
from kvnode.raft.types import ConfChange, ConfChangeKind, ConfState, MemberId
from kvnode.storage.engine import ReadView, WriteBatch
from kvnode.storage.keyspace import (
    MEMBER_PREFIX,
    REMOVED_PREFIX,
    id_of_key,
    member_key,
    meta_key,
    prefix_end,
    removed_key,
)

__all__ = [
    "CLUSTER_ID_KEY",
    "MemberAttributes",
    "MemberChange",
    "MemberRecord",
    "Membership",
    "decode_member_attributes",
    "decode_member_change",
    "encode_member_attributes",
    "encode_member_change",
]

CLUSTER_ID_KEY: Final = meta_key("cluster_id")
_REQUEST_ID: Final = struct.Struct(">Q")


class MemberRecord(NamedTuple):
    """One member.  A member that has not started yet has no name and no client URLs."""

    id: MemberId
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    #: It doesn't vote.  True for readers too, because Raft treats them as learners.
    is_learner: bool
    #: A *reader* is a permanent learner that serves all kinds of requests.
    is_reader: bool = False

    def encode(self) -> bytes:
        """Return the stored value; the ID is in the key."""
        return _json(
            {
                "name": self.name,
                "peer_urls": list(self.peer_urls),
                "client_urls": list(self.client_urls),
                "is_learner": self.is_learner,
                **_reader_field(self.is_reader),
            }
        )

    @classmethod
    def decode(cls, member_id: int, data: bytes) -> "MemberRecord":
        """Return the member whose value ``encode`` wrote."""
        fields = _fields(data)
        return cls(
            MemberId(member_id),
            fields["name"],
            tuple(fields["peer_urls"]),
            tuple(fields["client_urls"]),
            fields["is_learner"],
            fields.get("is_reader", False),
        )


class MemberChange(NamedTuple):
    """A conf change with its decoded context: the request ID and the member's attributes."""

    request_id: int
    kind: ConfChangeKind
    member_id: MemberId
    #: Empty for a removal and for a promotion.
    peer_urls: tuple[str, ...] = ()
    #: An ADD_VOTER of a member that must be a learner now.
    is_promotion: bool = False
    #: Set if they are known already (bootstrap, tests).  Usually the member publishes them itself later.
    name: str = ""
    client_urls: tuple[str, ...] = ()
    #: Adds a reader, or promotes one, which only ``--force-new-cluster`` does.  Needs ``READER_LEVEL``.
    is_reader: bool = False


class MemberAttributes(NamedTuple):
    """Payload of MEMBER_ATTRIBUTES; None leaves a field as it is."""

    member_id: MemberId
    name: str | None = None
    client_urls: tuple[str, ...] | None = None
    peer_urls: tuple[str, ...] | None = None


def encode_member_change(change: MemberChange) -> ConfChange:
    """Return the conf change to propose; its context is the request ID u64, then JSON."""
    context = {
        "peer_urls": list(change.peer_urls),
        "is_promotion": change.is_promotion,
        "name": change.name,
        "client_urls": list(change.client_urls),
        **_reader_field(change.is_reader),
    }
    return ConfChange(change.kind, change.member_id, _REQUEST_ID.pack(change.request_id) + _json(context))


def decode_member_change(change: ConfChange) -> MemberChange:
    """Return what ``encode_member_change`` was given.

    Raises:
        MalformedCommandError: ``encode_member_change`` did not make the context.
    """
    if len(change.context) < _REQUEST_ID.size:
        raise MalformedCommandError("a conf change without request ID")
    (request_id,) = _REQUEST_ID.unpack_from(change.context)
    fields = _fields(change.context[_REQUEST_ID.size :])
    decoded = MemberChange(
        request_id,
        change.kind,
        _member_id(change.member_id),
        _texts(fields.get("peer_urls")),
        fields.get("is_promotion") is True,
        _text(fields.get("name")),
        _texts(fields.get("client_urls")),
        fields.get("is_reader") is True,
    )
    if encode_member_change(decoded) != change:
        raise MalformedCommandError("not written as a member writes it")
    if decoded.is_promotion and decoded.kind is not ConfChangeKind.ADD_VOTER:
        raise MalformedCommandError("a promotion that doesn't add a voter")
    if decoded.is_reader and not (decoded.is_promotion or decoded.kind is ConfChangeKind.ADD_LEARNER):
        raise MalformedCommandError("a reader that is neither added as a learner nor promoted")
    return decoded


def encode_member_attributes(attributes: MemberAttributes) -> bytes:
    """Return the payload of a MEMBER_ATTRIBUTES command."""
    fields: dict[str, object] = {"id": attributes.member_id}
    if attributes.name is not None:
        fields["name"] = attributes.name
    if attributes.client_urls is not None:
        fields["client_urls"] = list(attributes.client_urls)
    if attributes.peer_urls is not None:
        fields["peer_urls"] = list(attributes.peer_urls)
    return _json(fields)


def decode_member_attributes(payload: bytes) -> MemberAttributes:
    """Return what ``encode_member_attributes`` was given.

    Raises:
        MalformedCommandError: ``encode_member_attributes`` did not make the payload.
    """
    fields = _fields(payload)
    attributes = MemberAttributes(
        _member_id(fields.get("id")),
        _text(fields["name"]) if "name" in fields else None,
        _texts(fields["client_urls"]) if "client_urls" in fields else None,
        _texts(fields["peer_urls"]) if "peer_urls" in fields else None,
    )
    if encode_member_attributes(attributes) != payload:
        raise MalformedCommandError("not written as a member writes it")
    return attributes


class Membership:
    """The members, the IDs of removed members, which are never used again, and the cluster's ID."""

    def __init__(self, cluster_id: int, members: Iterable[MemberRecord], removed: Iterable[int]) -> None:
        self.cluster_id = cluster_id
        #: By ID.
        self.members = {member.id: member for member in members}
        self.removed = {MemberId(member_id) for member_id in removed}

    @classmethod
    def open(cls, engine: ReadView) -> "Membership":
        """Read the membership from the state database."""
        cluster_id = int.from_bytes(engine.get(CLUSTER_ID_KEY) or b"", "big")
        members = [
            MemberRecord.decode(id_of_key(key), value)
            for key, value in engine.iterate(MEMBER_PREFIX, prefix_end(MEMBER_PREFIX))
        ]
        removed = [id_of_key(key) for key, _ in engine.iterate(REMOVED_PREFIX, prefix_end(REMOVED_PREFIX))]
        return cls(cluster_id, members, removed)

    def sorted(self) -> list[MemberRecord]:
        """The members in order of ID, as in every response."""
        return sorted(self.members.values())

    def get(self, member_id: int) -> MemberRecord | None:
        return self.members.get(MemberId(member_id))

    def _has_peer_url(self, peer_urls: Iterable[str], *, except_id: MemberId | None = None) -> bool:
        urls = set(peer_urls)
        return any(
            member.id != except_id and urls.intersection(member.peer_urls) for member in self.members.values()
        )

    @property
    def voters(self) -> list[MemberRecord]:
        """The voting members in order of ID."""
        return [member for member in self.sorted() if not member.is_learner]

    @property
    def learners(self) -> list[MemberRecord]:
        """The learners that may become voters, in order of ID."""
        return [member for member in self.sorted() if member.is_learner and not member.is_reader]

    @property
    def readers(self) -> list[MemberRecord]:
        """The readers in order of ID."""
        return [member for member in self.sorted() if member.is_reader]

    def is_reader(self, member_id: int) -> bool:
        member = self.get(member_id)
        return member is not None and member.is_reader

    @property
    def conf_state(self) -> ConfState:
        """The membership in raft's form."""
        return ConfState(
            tuple(member.id for member in self.voters),
            tuple(member.id for member in self.sorted() if member.is_learner),
        )

    def check(self, change: MemberChange, *, max_learners: int | None = None) -> ApplyError | None:
        """Return why ``change`` is refused, or None.

        Only the proposer passes ``max_learners``.  It is a member's own flag, so members with different
        values would decide differently if they checked it when they apply the change.
        """
        member_id = change.member_id
        if member_id in self.removed:
            return MemberNotFoundError()
        member = self.members.get(member_id)
        if change.kind is ConfChangeKind.REMOVE:
            if member is None:
                return MemberNotFoundError()
            is_last_voter = not member.is_learner and len(self.voters) == 1
            return NotEnoughVotersError() if is_last_voter else None
        if change.is_promotion:
            if member is None:
                return MemberNotFoundError()
            if member.is_reader and not change.is_reader:
                return ReaderPromotionError()
            return None if member.is_learner else MemberNotLearnerError()
        if member is not None:
            return MemberIdExistsError()
        if self._has_peer_url(change.peer_urls):
            return PeerUrlExistsError()
        if (
            change.kind is ConfChangeKind.ADD_LEARNER
            and not change.is_reader
            and max_learners is not None
            and len(self.learners) >= max_learners
        ):
            return TooManyLearnersError()
        return None

    def check_attributes(self, attributes: MemberAttributes) -> ApplyError | None:
        """Return why new attributes are refused, or None."""
        if attributes.member_id not in self.members:
            return MemberNotFoundError()
        if self._has_peer_url(attributes.peer_urls or (), except_id=attributes.member_id):
            return PeerUrlExistsError()
        return None

    def apply(self, change: MemberChange, batch: WriteBatch) -> None:
        """Make a checked change, in memory and in ``batch``."""
        member_id = change.member_id
        if change.kind is ConfChangeKind.REMOVE:
            del self.members[member_id]
            self.removed.add(member_id)
            batch.delete(member_key(member_id))
            batch.put(removed_key(member_id), b"")
        elif change.is_promotion:
            self._set(self.members[member_id]._replace(is_learner=False, is_reader=False), batch)
        else:
            is_learner = change.kind is ConfChangeKind.ADD_LEARNER
            record = MemberRecord(
                member_id, change.name, change.peer_urls, change.client_urls, is_learner, change.is_reader
            )
            self._set(record, batch)

    def apply_attributes(self, attributes: MemberAttributes, batch: WriteBatch) -> None:
        """Set a member's checked attributes, in memory and in ``batch``.  A learner stays a learner."""
        member = self.members[attributes.member_id]
        if attributes.name is not None:
            member = member._replace(name=attributes.name)
        if attributes.client_urls is not None:
            member = member._replace(client_urls=attributes.client_urls)
        if attributes.peer_urls is not None:
            member = member._replace(peer_urls=attributes.peer_urls)
        self._set(member, batch)

    def _set(self, member: MemberRecord, batch: WriteBatch) -> None:
        self.members[member.id] = member
        batch.put(member_key(member.id), member.encode())


def write_members(batch: WriteBatch, cluster_id: int, members: Sequence[MemberRecord]) -> None:
    """Put the first membership of a cluster into ``batch``."""
    batch.put(CLUSTER_ID_KEY, cluster_id.to_bytes(8, "big"))
    for member in members:
        batch.put(member_key(member.id), member.encode())


def _reader_field(is_reader: bool) -> dict[str, bool]:
    # The field is omitted for non-readers, because all members must store the same bytes.
    return {"is_reader": True} if is_reader else {}


def _json(fields: Mapping[str, object]) -> bytes:
    # Sorted and without spaces, so that equal values have equal bytes on every member.
    return json.dumps(fields, sort_keys=True, separators=(",", ":")).encode()


def _fields(data: bytes) -> dict[str, Any]:
    try:
        fields = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise MalformedCommandError(f"not JSON: {error}") from error
    if not isinstance(fields, dict):
        raise MalformedCommandError("not a JSON object")
    return fields


# These check the types of values in a command's JSON.  The decoders above also encode the result again and
# compare it with the payload, because Python versions differ in what JSON they accept, but not in what they
# write.


def _member_id(value: object) -> MemberId:
    if type(value) is not int or not 0 < value < 1 << 64:
        raise MalformedCommandError("not a member ID")
    return MemberId(value)


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise MalformedCommandError("not a string")
    try:
        value.encode()
    except UnicodeEncodeError as error:  # half of a surrogate pair, which protobuf can't encode
        raise MalformedCommandError("not valid Unicode") from error
    return value


def _texts(value: object) -> tuple[str, ...]:
    if not isinstance(value, list):
        raise MalformedCommandError("not a list")
    return tuple(map(_text, value))
