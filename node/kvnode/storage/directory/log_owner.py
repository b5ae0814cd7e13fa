"""Ties a Raft log to its state database, so that a member never replays a log onto the wrong data.

The two can be separated: by ``--wal-dir``, by a restore, or by a copy.  So the log has a record that names
its owner, and the directory of each state generation has the same bytes in a file.

The record is always written first.  For a state that lacks the file, see ``migration``.
"""

import secrets
import struct
import zlib
from pathlib import Path
from typing import Final, NamedTuple

from kvnode.raft.storage import GENESIS_INDEX
from kvnode.raft.types import NO_MEMBER
from kvnode.storage.durable import is_directory, write_file
from kvnode.storage.engine import LogEngine, ReadView
from kvnode.storage.errors import StorageCorruptError, error_for
from kvnode.storage.keyspace import LOG_OWNER
from kvnode.storage.log_store import LogStore
from kvnode.storage.seal import read_seal

__all__ = [
    "LogOwner",
    "check_position",
    "is_used",
    "owner_of_log",
    "owner_of_state",
    "write_owner",
]

_FILE: Final = "log-owner"
_OWNER: Final = struct.Struct(">QQQ")


class LogOwner(NamedTuple):
    """The data that a log belongs to."""

    cluster_id: int
    member_id: int
    #: A random number.  The two IDs are not unique: a cluster that is bootstrapped or restored again with the
    #: same flags gets the same IDs.
    token: int

    @classmethod
    def new(cls, cluster_id: int, member_id: int) -> "LogOwner":
        return cls(cluster_id, member_id, secrets.randbits(64))


def owner_of_log(engine: ReadView) -> LogOwner | None:
    """Return the owner that a log names; None if it names none."""
    record = engine.get(LOG_OWNER)
    return None if record is None else LogOwner(*_OWNER.unpack(record))


def owner_of_state(state: Path) -> LogOwner | None:
    """Return the owner that a state's log must name; None if the state lacks the file.

    Raises:
        StorageCorruptError: The file is damaged.
    """
    try:
        text = (state / _FILE).read_bytes()
    except FileNotFoundError:
        return None
    try:
        owner = LogOwner(*(int(word, 16) for word in text.split()[:3]))
        if _text_of(owner) == text:
            return owner
    except (ValueError, TypeError):
        pass
    raise StorageCorruptError(str(state / _FILE), "fails its checksum")


def write_owner(owner: LogOwner, state: Path, log: LogEngine | None = None) -> None:
    """Write and sync the owner in a state's directory, and before that in ``log`` if it is given."""
    if log is not None:
        batch = log.batch()
        batch.put(LOG_OWNER, _OWNER.pack(*owner))
        log.write(batch, sync=True)
    if is_directory(state):  # an engine in memory has none
        try:
            write_file(state / _FILE, _text_of(owner))
        except OSError as error:
            raise error_for(str(state / _FILE), error) from error


def is_used(log: LogStore) -> bool:
    """Return whether a log has more than what a first start or a restore creates."""
    return log.last_index() > GENESIS_INDEX or log.hard_state.vote != NO_MEMBER


def check_position(log: LogStore, state: ReadView, path: Path) -> None:
    """Refuse a log that lacks the last entry that the state has applied: one of them is an older copy.

    Raises:
        StorageCorruptError: They don't fit.
    """
    seal = read_seal(state)
    first = log.first_index()
    last = log.last_index()
    if not seal.index:
        return
    if not first - 1 <= seal.index <= last:
        detail = f"the state is at {seal.index}, but the log holds {first}..{last}"
    elif log.term(seal.index) != seal.term:
        detail = f"entry {seal.index} has term {log.term(seal.index)}, but term {seal.term} in the state"
    else:
        return
    raise StorageCorruptError(str(path), f"{detail}; one of them may be an older copy")


def _text_of(owner: LogOwner) -> bytes:
    words = b"%016x %016x %016x" % owner
    return b"%s %08x\n" % (words, zlib.crc32(words))
