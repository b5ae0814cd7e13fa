"""Proves that a source cluster still has the history from which a copy (a backup or a standby) was made.

A cluster's ID doesn't prove it: the ID stays when a cluster is recreated with the same flags, or goes back to
an older copy of its disks.  Run the check on each new connection, with a client from `pinned`, which
never reconnects.
"""

import struct
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from enum import StrEnum
from hashlib import blake2b
from typing import Final, NamedTuple

from kvclient._services.client import Client
from kvclient._services.history import NoHistoryError
from kvclient.errors import CompactedError, KvClientError
from kvclient.history import Ancestry, Position, ancestry, position_of
from kvclient.keys import everything, from_key
from kvclient.methods import MEMBER_LIST
from kvnode.pb.history_pb2 import HistoryStatusResponse, Lineage
from kvnode.pb.kv_pb2 import KeyValue
from kvnode.pb.rpc_pb2 import MemberListRequest, RangeResponse
from kvnode.status import StatusCode

from kvtools.changes.errors import ForeignArchiveError
from kvtools.changes.reader import current, events_at

__all__ = [
    "HASH_TIMEOUT_S",
    "Cause",
    "Compare",
    "Mark",
    "Mismatch",
    "OtherHistoryError",
    "auth_revision_of",
    "check",
    "digest_at",
    "digest_of",
    "fingerprint_at",
    "history_of",
    "mark_of",
    "member_ids",
    "pages_at",
    "require",
    "same_keys",
]

#: Tells whether the copy and the source have the same keys at a revision, or returns None if it can't.
Compare = Callable[[int], Awaitable[bool | None]]

#: For a hash, the member reads all its data.
HASH_TIMEOUT_S: Final = 3600.0
#: The values may be large, so pages grow only while they are small.
_FIRST_PAGE_KEYS: Final = 16
_MAX_PAGE_KEYS: Final = 2000
_PAGE_BYTES: Final = 4 << 20
_MARK: Final = struct.Struct(">QqQQIQ")


class Mark(NamedTuple):
    """The position in the source's history that a copy has reached.  In each field, 0 means unknown."""

    cluster_id: int
    revision: int
    history_id: int = 0
    #: The random ID of the leader's term that made the revision.  If it is outdated, the keys are compared.
    term_id: int = 0
    #: CRC-32 of the revision's events.
    fingerprint: int = 0
    auth_revision: int = 0

    def encode(self) -> bytes:
        return _MARK.pack(*self)

    @classmethod
    def decode(cls, data: bytes) -> "Mark":
        return cls(*_MARK.unpack(data))


class Cause(StrEnum):
    """Why a source doesn't continue a copy."""

    OTHER_CLUSTER = "other-cluster"
    OTHER_HISTORY = "other-history"
    #: The source was restored or recovered from the copy's history, at the copy's revision or later.
    BRANCHED = "branched"
    BEHIND = "behind"
    DIFFERENT = "different"
    #: Nothing contradicts the copy, but the evidence is gone.
    UNPROVEN = "unproven"


class Mismatch(NamedTuple):
    """The result of a failed check: the source's history differs from the copy's, or may differ."""

    cause: Cause
    text: str


class OtherHistoryError(ForeignArchiveError):
    """The source is not proven to continue the copy."""

    def __init__(self, found: Mismatch) -> None:
        super().__init__(found.text)
        self.found = found


async def check(source: Client, mark: Mark, compare: Compare | None = None) -> Mismatch | None:
    """Return None if the source's history is proven to include ``mark``, the copy's position.

    There are three kinds of evidence, strongest first.  If the source has the mark's term ID for that
    revision, that is proof, even after a compaction.  Otherwise ``compare`` compares all keys.  The last
    resort is the fingerprint, which covers the events of only one revision.  A different fingerprint is a
    mismatch, but an equal one counts as proof only if the mark has no term ID and there is no ``compare``.

    Raises: KvClientError, BackupError: The source has not answered.  That says nothing about its history.
    """
    status = await history_of(source)
    header, lineage = (status.header, status.lineage) if status else (await current(source), Lineage())
    if mismatch := _identity_mismatch(mark, header.cluster_id, lineage):
        return mismatch
    if header.revision < mark.revision:
        reached = f"the source is at revision {header.revision}, but had reached {mark.revision}"
        return Mismatch(Cause.BEHIND, f"{reached}: it was recreated or restored, or has lost data")
    if mark.auth_revision > 1 and 0 < await auth_revision_of(source) < mark.auth_revision:
        return Mismatch(Cause.BEHIND, "the source has lost changes of its users or roles")
    position = Position(mark.history_id, mark.term_id, mark.revision)
    # Revision 1 is the empty store, with which every history begins.
    if mark.revision <= 1 or (mark.history_id and ancestry(position, lineage) is Ancestry.ANCESTOR):
        return None
    return await _check_data(source, mark, compare)


async def require(source: Client, mark: Mark, compare: Compare | None = None) -> None:
    """Like `check`, but raise OtherHistoryError."""
    if mismatch := await check(source, mark, compare):
        raise OtherHistoryError(mismatch)


async def mark_of(source: Client, revision: int = 0) -> Mark:
    """Return the position of a revision in the source's history.  The default is the last revision."""
    auth_revision = await auth_revision_of(source)
    if status := await history_of(source):
        history_id, term_id, revision = position_of(status.lineage, revision)
        return Mark(status.header.cluster_id, revision, history_id, term_id, 0, auth_revision)
    header = await current(source)
    revision = revision or header.revision
    return Mark(header.cluster_id, revision, 0, 0, await fingerprint_at(source, revision), auth_revision)


async def history_of(source: Client) -> HistoryStatusResponse | None:
    """Return the source's lineage (its history ID and term IDs) and time, or None if it records none."""
    with suppress(NoHistoryError):
        return await source.history.status()
    return None


async def member_ids(source: Client) -> set[int]:
    """Return the members' IDs.  etcd's gRPC proxy gives none: it lists only itself, without an ID."""
    return {member.ID for member in (await source.call(MEMBER_LIST, MemberListRequest())).members} - {0}


async def same_keys(source: Client, copy: Client, revision: int) -> bool | None:
    """The `Compare` for a copy that is a running cluster."""
    with suppress(CompactedError):
        theirs = await source.maintenance.hash_kv(revision=revision, timeout_s=HASH_TIMEOUT_S)
        ours = await copy.maintenance.hash_kv(revision=revision, timeout_s=HASH_TIMEOUT_S)
        # Different hashes prove nothing, because they also depend on the compactions.
        if ours.hash == theirs.hash:
            return True
    if (expected := await digest_at(source, revision)) is None:
        return None
    actual = await digest_at(copy, revision, is_serializable=True)
    return None if actual is None else actual == expected


async def digest_at(client: Client, revision: int, *, is_serializable: bool = False) -> int | None:
    """Return the sum of `digest_of` over all keys at a revision, or None if that is compacted."""
    with suppress(CompactedError):
        pages = pages_at(client, revision, is_serializable=is_serializable)
        return sum([sum(map(digest_of, page.kvs)) async for page in pages])
    return None


async def pages_at(
    client: Client, revision: int, *, is_serializable: bool = False
) -> AsyncIterator[RangeResponse]:
    """Yield all keys at a revision, in pages of a few megabytes.  Raises CompactedError."""
    rest = everything()
    limit = _FIRST_PAGE_KEYS
    while True:
        page = await client.range(rest, limit=limit, revision=revision, is_serializable=is_serializable)
        yield page
        if not page.more:
            return
        rest = from_key(page.kvs[-1].key + b"\0")
        limit = min(2 * limit, _MAX_PAGE_KEYS, limit * _PAGE_BYTES // page.ByteSize() + 1)


def digest_of(pair: KeyValue) -> int:
    """Return a hash of a key with its value, lease and revisions."""
    return int.from_bytes(blake2b(pair.SerializeToString(), digest_size=8).digest())


async def fingerprint_at(client: Client, revision: int) -> int:
    """Return the CRC-32 of a revision's events, or 0 if the cluster doesn't have them."""
    events = await events_at(client, revision) if revision > 1 else None
    return zlib.crc32(events or b"")


def _identity_mismatch(mark: Mark, cluster_id: int, lineage: Lineage) -> Mismatch | None:
    if 0 != mark.history_id == lineage.parent_id and mark.revision <= lineage.branch_revision:
        text = f"the source was restored or recovered at revision {lineage.branch_revision}"
        return Mismatch(Cause.BRANCHED, text)
    if cluster_id != mark.cluster_id:
        text = f"the endpoints belong to cluster {cluster_id:x}, not to {mark.cluster_id:x}"
        return Mismatch(Cause.OTHER_CLUSTER, text)
    if mark.history_id not in (0, lineage.id):
        text = f"the source no longer has history {mark.history_id:016x}: it was recreated or restored"
        return Mismatch(Cause.OTHER_HISTORY, text)
    return None


async def _check_data(source: Client, mark: Mark, compare: Compare | None) -> Mismatch | None:
    is_same = await compare(mark.revision) if compare else None
    if is_same is None and mark.fingerprint and (fingerprint := await fingerprint_at(source, mark.revision)):
        if fingerprint != mark.fingerprint:
            is_same = False
        elif compare is None and not mark.term_id:
            is_same = True
    if is_same is None:
        text = f"the source's revision {mark.revision} can no longer be compared with the copy's"
        return Mismatch(Cause.UNPROVEN, f"{text}, so it may be from another timeline")
    text = f"the source's revision {mark.revision} differs from the copy's: it was recreated or restored"
    return None if is_same else Mismatch(Cause.DIFFERENT, text)


async def auth_revision_of(source: Client) -> int:
    """Return the source's auth revision, or 0 if it doesn't report one."""
    try:
        return (await source.auth.status()).authRevision
    except KvClientError as error:
        if error.code is not StatusCode.UNIMPLEMENTED:  # etcd 3.4
            raise
        return 0
