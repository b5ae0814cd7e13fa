"""Reads etcd's snapshot as the records of a member's state (see ``storage.keyspace``).

Every record is checked, because the SHA-256 only proves that the file arrived as etcd sent it.  Damage must
be found now, and not when a member starts on the result.
"""

import hashlib
from collections.abc import Iterator
from itertools import chain
from typing import Final

import google_crc32c
from google.protobuf.message import DecodeError

from kvnode.auth.records import Role, User
from kvnode.auth.store import ENABLED_KEY, REVISION_KEY
from kvnode.etcd_files.bbolt_reader import BboltReader
from kvnode.etcd_files.schema import (
    AUTH_ENABLED,
    AUTH_REVISION,
    BUCKETS,
    DIGEST_BYTES,
    FINISHED,
    LEASE_RECORD,
    OWN_BUCKET,
    OWN_PREFIXES,
    SCHEDULED,
    decode_lease,
)
from kvnode.lease.lessor import MAX_TTL_S
from kvnode.mvcc.compaction import COMPACT_KEY, COMPACTED_KEY, NEVER_COMPACTED
from kvnode.mvcc.records import encode_tombstone, key_of_record
from kvnode.mvcc.revision import MAX_SUB
from kvnode.pb.kv_pb2 import KeyValue
from kvnode.raft.storage import GENESIS_INDEX, GENESIS_TERM
from kvnode.raft.types import ConfState, SnapshotMetadata
from kvnode.storage.engine import Engine
from kvnode.storage.errors import SnapshotError
from kvnode.storage.keyspace import LEASE_PREFIX, ROLE_PREFIX, USER_PREFIX
from kvnode.storage.seal import FIRST_REVISION, seal_record
from kvnode.storage.snapshots import SnapshotHeader

__all__ = ["EtcdSnapshot"]

Record = tuple[bytes, bytes]

_READ_BYTES: Final = 1 << 20
#: Each write to the engine has about this many bytes.
_BATCH_BYTES: Final = 1 << 20
#: A revision's key is ``<main>_<sub>``, 17 bytes.  Read as one number, it has these constant bits: the sign
#: of main, the separator, and the unused bits of sub.
_FIXED_BITS: Final = 1 << 135 | (1 << 72) - 1 - MAX_SUB
_SEPARATOR: Final = ord("_") << 64
_KNOWN_VERSIONS: Final = ("", "3.0", "3.1", "3.2", "3.3", "3.4", "3.5", "3.6", "3.7")


class EtcdSnapshot:
    """An open snapshot of etcd, or its bare ``member/snap/db``.  All methods raise ``SnapshotError``.

    Args:
        checks_hash: Refuse the file if the SHA-256 at its end is wrong.
    """

    def __init__(self, name: str, descriptor: int, size_bytes: int, *, checks_hash: bool = True) -> None:
        self._name = name
        self._file = BboltReader(name, descriptor, size_bytes)
        # Pages are multiples of 512 bytes, so any remainder should be the SHA-256.
        extra_bytes = size_bytes % 512
        if extra_bytes not in (0, DIGEST_BYTES) and checks_hash:
            problem = f"{extra_bytes} bytes follow the database, where a SHA-256 has {DIGEST_BYTES}"
            raise SnapshotError(name, f"it ends too early or too late: {problem}")
        #: The size of the database, without the SHA-256 at the end.
        self.size_bytes = size_bytes - extra_bytes
        self._sha256 = self._hash()
        digest = self._file.read(self.size_bytes, extra_bytes)
        self._is_verified = digest.hex() == self._sha256
        if digest and checks_hash and not self._is_verified:
            raise SnapshotError(name, "it is damaged: the SHA-256 at the end does not match")
        # Empty leaves hint at damage, unless the SHA-256 shows that a running etcd has sent them.
        self._file.allows_empty_leaves = self._is_verified
        self._buckets = self._file.buckets()
        if not {b"key", b"meta"} <= self._buckets.keys():
            raise SnapshotError(name, "it is a bbolt database, but not one of etcd")
        # If one of etcd's buckets is missing and an unknown one is present, a bucket's name is probably
        # corrupt.  Treating the missing bucket as empty could lose all leases, or turn authentication off.
        if self._buckets.keys() - set(BUCKETS) and (missing := set(BUCKETS) - self._buckets.keys()):
            raise self._damaged(f"the bucket {min(missing).decode()}")
        self._finished_compact_revision = self._read_compact_revision(FINISHED)
        compact_revision = max(self._finished_compact_revision, self._read_compact_revision(SCHEDULED))
        last = next(self._file.leaves(self._buckets[b"key"], backwards=True), None)
        revision = max(FIRST_REVISION, compact_revision, self._main_revision(last[-1][0]) if last else 0)
        #: The IDs are 0, because the file doesn't have them.
        self.header = SnapshotHeader(
            cluster_id=0,
            member_id=0,
            metadata=SnapshotMetadata(GENESIS_INDEX, GENESIS_TERM, ConfState((), ())),
            revision=revision,
            compact_revision=compact_revision,
        )
        version = self._get(b"meta", b"storageVersion") or self._get(b"cluster", b"clusterVersion")
        #: Such as "3.6"; empty if the file doesn't say.
        self.version = ".".join(version[:20].decode("ascii", "replace").split(".")[:2])
        #: Messages to show to the user.
        self.warnings: list[str] = []
        if not digest:
            self.warnings.append(
                f"{name} has no SHA-256 at its end, like etcd's member/snap/db. Such a file can lack writes"
                " that etcd has acknowledged, and not all damage in it can be found. If etcd still starts,"
                " use `etcdctl snapshot save`"
            )
        elif not self._is_verified:
            self.warnings.append(f"the SHA-256 of {name} does not match, so values may be damaged")
        if OWN_BUCKET in self._buckets and not self._is_verified:
            self.warnings.append(f"the quotas and times in {name} can't be checked, so they are left out")
        if self.version not in _KNOWN_VERSIONS:
            self.warnings.append(f"{name} is of etcd {self.version}; only data that etcd 3.7 knows is read")

    def sha256(self) -> str:
        """Return the SHA-256 of the database."""
        return self._sha256

    def records(self) -> Iterator[Record]:
        """Yield all records in key order: leases, meta values, users, roles, revisions, commit record."""
        return chain.from_iterable(self._record_groups())

    def load(self, engine: Engine) -> None:
        """Write all records to an empty engine, without syncing it."""
        batch: list[Record] = []
        size_bytes = 0
        for group in self._record_groups():
            batch += group
            size_bytes += sum([len(value) for _, value in group]) + 64 * len(group)
            if size_bytes >= _BATCH_BYTES:
                engine.load(batch)
                batch, size_bytes = [], 0
        engine.load(batch)

    def checksum(self) -> tuple[int, int]:
        """Return the hash that ``etcdutl snapshot status`` prints, and the number of pairs in all buckets."""
        crc = count = 0
        for name, bucket in self._buckets.items():
            crc = google_crc32c.extend(crc, name)
            for leaf in self._file.leaves(bucket):
                crc = google_crc32c.extend(crc, b"".join(chain.from_iterable(leaf)))
                count += len(leaf)
        return crc, count

    def live_keys(self) -> int:
        """Return the number of live keys, which etcdutl 3.6 prints as the total."""
        keys: set[bytes] = set()
        for revision, value in self._pairs(b"key"):
            is_deletion = revision[17:] == b"t"
            (keys.discard if is_deletion else keys.add)(KeyValue.FromString(value).key)
        return len(keys)

    def storage_version(self) -> str:
        return self._get(b"meta", b"storageVersion")[:20].decode("ascii", "replace")

    def _record_groups(self) -> Iterator[list[Record]]:
        for key, value in self._pairs(b"lease"):
            yield [self._lease(key, value)]
        yield self._meta_records()
        for bucket, prefix, kind in ((b"authUsers", USER_PREFIX, User), (b"authRoles", ROLE_PREFIX, Role)):
            for key, value in self._pairs(bucket):
                try:
                    is_valid = kind.decode(value).name.encode() == key
                except (DecodeError, ValueError):
                    is_valid = False
                if not is_valid:
                    raise self._damaged(f"{kind.__name__.lower()} {key[:100]!r}")
                yield [(prefix + key, value)]
        for leaf in self._file.leaves(self._buckets[b"key"]):
            yield self._revisions(leaf)
        # Without a valid SHA-256, this may be the database of a running etcd, so check that it is unchanged.
        if not self._is_verified and self._hash() != self._sha256:
            raise SnapshotError(self._name, "it changed while it was read")
        revision = self.header.revision
        yield [seal_record(revision, GENESIS_INDEX, GENESIS_TERM, revision, 0)]

    def _revisions(self, leaf: list[Record]) -> list[Record]:
        records: list[Record] = []
        parse = KeyValue.FromString
        for key, value in leaf:
            main = self._main_revision(key)
            if not value and len(key) == 17:
                continue  # `etcdutl snapshot restore --bump-revision` adds it only to raise the revision
            try:
                pair = parse(value)
                name = pair.key
                if len(key) == 17:
                    is_valid = 0 < pair.create_revision <= main == pair.mod_revision and pair.version > 0
                else:
                    is_valid = value == encode_tombstone(name)
                # A member takes the key from the beginning of a record, without parsing it.
                is_valid = is_valid and name != b"" and value[0] == 0x0A and key_of_record(value) == name
            except DecodeError:
                is_valid = False
            if not is_valid:
                raise self._damaged(f"a record of revision {main}")
            records.append((b"r" + key[:8] + key[9:], value))
        return records

    def _main_revision(self, key: bytes) -> int:
        """Check the key of a revision, and return its main part."""
        number = int.from_bytes(key[:17], "big")
        if number & _FIXED_BITS != _SEPARATOR or (len(key) != 17 and key[17:] != b"t"):
            raise self._damaged(f"the revision {key[:40].hex()}")
        return number >> 72

    def _lease(self, key: bytes, value: bytes) -> Record:
        try:
            lease_id, ttl_s, remaining_s = decode_lease(value)
        except ValueError:
            lease_id = ttl_s = remaining_s = 0
        is_valid = len(key) == 8 and 0 != lease_id == int.from_bytes(key, "big")
        if not is_valid or max(ttl_s, remaining_s) > MAX_TTL_S:
            raise self._damaged(f"lease {key[:40].hex()}")
        return LEASE_PREFIX + key, LEASE_RECORD.pack(ttl_s, remaining_s)

    def _meta_records(self) -> list[Record]:
        # If the scheduled and the finished compact revision differ, the member finishes the compaction.
        marks = (
            (COMPACT_KEY, self.header.compact_revision),
            (COMPACTED_KEY, self._finished_compact_revision),
        )
        records = [(key, mark.to_bytes(8, "big")) for key, mark in marks if mark != NEVER_COMPACTED]
        is_enabled = self._get(b"auth", AUTH_ENABLED)
        revision = self._get(b"auth", AUTH_REVISION)
        if is_enabled not in (b"", b"\0", b"\1") or len(revision) not in (0, 8):
            raise self._damaged("the state of authentication")
        if is_enabled == b"\1":
            records.append((ENABLED_KEY, is_enabled))
        if any(revision):
            records.append((REVISION_KEY, revision))
        # Files that kvcluster exports have an extra bucket with the history and the quotas.  If etcd has
        # since used the file, that bucket is stale, because etcd keeps it without updating it.  Only etcd
        # writes ``consistent_index``, so skip the bucket if that key exists.
        if self._is_verified and not self._get(b"meta", b"consistent_index"):
            records += [record for record in self._pairs(OWN_BUCKET) if record[0].startswith(OWN_PREFIXES)]
        return sorted(records)

    def _read_compact_revision(self, key: bytes) -> int:
        mark = self._get(b"meta", key)
        return self._main_revision(mark) if mark else NEVER_COMPACTED

    def _get(self, bucket: bytes, key: bytes) -> bytes:
        return next((value for found, value in self._pairs(bucket) if found == key), b"")

    def _pairs(self, name: bytes) -> Iterator[Record]:
        return chain.from_iterable(self._file.leaves(self._buckets[name]) if name in self._buckets else ())

    def _hash(self) -> str:
        digest = hashlib.sha256()
        for at in range(0, self.size_bytes, _READ_BYTES):
            digest.update(self._file.read(at, min(_READ_BYTES, self.size_bytes - at)))
        return digest.hexdigest()

    def _damaged(self, what: str) -> SnapshotError:
        return SnapshotError(self._name, f"it is damaged: {what} can't be read")
