"""The first frame of every peer connection, which says who connects to whom.

The accepting side checks the cluster ID and both member IDs before it reads anything else.  So a member
of another cluster, a removed member, or a caller at the wrong address is refused with a reason and never
touches the log.
"""

import json
import struct
from dataclasses import asdict, dataclass
from enum import StrEnum

__all__ = ["Hello", "HelloError", "Purpose", "RefusedError", "RefusedReason"]

PROTOCOL_VERSION = 2

#: Cluster ID, member ID and process ID.
_SIGNATURE = struct.Struct(">QQQ")

#: Errors caused by JSON with other fields or values, infinite numbers, or a thousand open brackets.
_UNREADABLE = (ValueError, KeyError, TypeError, OverflowError, RecursionError)


class Purpose(StrEnum):
    """What a connection is for."""

    RAFT = "raft"
    #: A second connection for small Raft messages.
    CONTROL = "control"
    SNAPSHOT = "snapshot"
    #: A process without an identity yet asks for the membership.
    JOIN = "join"


class RefusedReason(StrEnum):
    """Why the accepting side refused the connection."""

    CLUSTER_MISMATCH = "cluster-mismatch"
    MEMBER_REMOVED = "member-removed"
    WRONG_MEMBER = "wrong-member"
    CERTIFICATE = "certificate"
    PROTOCOL = "protocol"


class HelloError(Exception):
    """The first frame is invalid."""


class RefusedError(Exception):
    """The peer refused this connection."""

    def __init__(self, reason: RefusedReason, detail: str) -> None:
        super().__init__(f"peer refused the connection: {reason}: {detail}")
        self.reason = reason
        self.detail = detail

    def encode(self) -> bytes:
        return json.dumps({"reason": self.reason, "detail": self.detail}).encode()

    @classmethod
    def decode(cls, body: bytes) -> "RefusedError":
        """Return the error in a REFUSED frame; an unreadable one counts as a protocol refusal."""
        try:
            fields = json.loads(body)
            return cls(RefusedReason(fields["reason"]), str(fields["detail"]))
        except _UNREADABLE:
            return cls(RefusedReason.PROTOCOL, "unreadable refusal")


@dataclass(frozen=True, slots=True, kw_only=True)
class Hello:
    """The calling side's introduction."""

    purpose: Purpose
    cluster_id: int
    """0 when ``purpose`` is JOIN."""
    from_id: int
    """0 when ``purpose`` is JOIN."""
    to_id: int
    """0 means any member that listens there."""
    peer_urls: tuple[str, ...]
    """Where members that don't know the caller yet can reach it."""
    version: int = PROTOCOL_VERSION
    process_id: int = 0
    """A random number for each start of a member."""
    election_timeout_ms: int = 0
    """The caller's ``--election-timeout``."""

    @property
    def signature(self) -> bytes:
        """What the caller's process answers to a ping."""
        return _SIGNATURE.pack(self.cluster_id, self.from_id, self.process_id)

    def process_in(self, signature: bytes) -> int:
        """Return the process ID in a signature of the caller's member; 0 for any other bytes."""
        if len(signature) != _SIGNATURE.size:
            return 0
        cluster_id, member_id, process_id = _SIGNATURE.unpack(signature)
        return int(process_id) if (cluster_id, member_id) == (self.cluster_id, self.from_id) else 0

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, body: bytes) -> "Hello":
        """Read a HELLO frame's body.

        Raises:
            HelloError: It is malformed, or of another protocol version.
        """
        try:
            fields = json.loads(body)
            hello = cls(
                purpose=Purpose(fields["purpose"]),
                cluster_id=int(fields["cluster_id"]),
                from_id=int(fields["from_id"]),
                to_id=int(fields["to_id"]),
                peer_urls=tuple(str(url) for url in fields["peer_urls"]),
                version=int(fields["version"]),
                process_id=int(fields["process_id"]),
                election_timeout_ms=int(fields["election_timeout_ms"]),
            )
        except _UNREADABLE as error:
            raise HelloError(f"malformed hello, or one of a version before 0.10.0: {error}") from error
        if hello.version != PROTOCOL_VERSION:
            raise HelloError(f"peer protocol version {hello.version}, this member speaks {PROTOCOL_VERSION}")
        return hello
