"""Feature levels, which keep members of different versions from applying the same log differently.

A program understands the commands up to ``FEATURE_LEVEL``.  The cluster has a level too, which is part of the
replicated state.  It begins at 0, and a FEATURE_LEVEL command raises it.  Every member refuses a command
above the cluster's level, whether it knows the command or not.  A member stops if the cluster's level rises
above its own.  So no member ever skips a command that others apply.

To add a kind of command, raise ``FEATURE_LEVEL`` and list the kind in ``COMMAND_LEVELS``.  A known command
that gets a new meaning needs a new kind.

A backup stores no level (see ``backup_view``).  If a new level adds records that the previous release can't
safely ignore, raise the version of the snapshot format too, so that its tools refuse the file.
"""

import struct
from collections.abc import Collection
from typing import Final

from kvnode.apply.commands import CommandKind
from kvnode.apply.errors import ApplyError, MalformedCommandError
from kvnode.status import StatusCode
from kvnode.storage.engine import ReadView, WriteBatch
from kvnode.storage.errors import StorageError
from kvnode.storage.keyspace import meta_key

__all__ = [
    "COMMAND_LEVELS",
    "FEATURE_LEVEL",
    "HISTORY_LEVEL",
    "LEVEL_KEY",
    "READER_LEVEL",
    "SHORTCUT_LEVEL",
    "SKIPPING_LEVEL",
    "USUAL_LEVEL",
    "ClusterLevel",
    "LevelTooHighError",
    "LevelTooLowError",
    "encode_level",
]

#: The highest level that this program understands.
#: Level 1 adds the commands FEATURE_LEVEL and FOLLOW, and readers (permanent learners).
#: Level 2 adds the history's identity and times, fences with owners, and quotas for prefixes.
#: Level 3 skips revisions after a forced switch or a recovery.  It also adds two peer messages.
FEATURE_LEVEL: Final = 3
HISTORY_LEVEL: Final = 2
SKIPPING_LEVEL: Final = 3
#: Peers of this level take sync notices and calls with a term.  Neither is stored, so the cluster's level
#: doesn't matter.
SHORTCUT_LEVEL: Final = 3
#: The level that a cluster reaches by itself.  A higher one rules out a rollback to the last release, so it
#: waits until it is needed.
USUAL_LEVEL: Final = 2
#: The level of each kind of command that needs more than level 0.
COMMAND_LEVELS: Final[dict[int, int]] = {
    CommandKind.FOLLOW: 1,
    CommandKind.STAMP: HISTORY_LEVEL,
    CommandKind.END_HISTORY: HISTORY_LEVEL,
    CommandKind.QUOTA_SET: HISTORY_LEVEL,
    CommandKind.QUOTA_DELETE: HISTORY_LEVEL,
    CommandKind.QUOTA_COUNT: HISTORY_LEVEL,
}
#: The level of a membership change that adds a reader.
READER_LEVEL: Final = 1

LEVEL_KEY: Final = meta_key("feature_level")


class LevelTooLowError(ApplyError):
    """A command needs a feature level that the cluster doesn't have yet."""

    code = StatusCode.FAILED_PRECONDITION
    text = "the cluster's feature level is too low for this request"


class LevelTooHighError(StorageError):
    """The cluster uses commands that this program doesn't know, so the member must stop."""

    def __init__(self, level: int) -> None:
        super().__init__(
            f"the cluster has feature level {level}",
            f"this kvnode understands only level {FEATURE_LEVEL}; run the same version as the other members",
        )


def encode_level(level: int, member_ids: Collection[int]) -> bytes:
    """Return the payload of a FEATURE_LEVEL command: the level and the members that understand it, as u64."""
    return struct.pack(f">{1 + len(member_ids)}Q", level, *member_ids)


class ClusterLevel:
    """The replicated feature level of one cluster.

    Raises:
        LevelTooHighError: The state has a higher level than this program.
    """

    def __init__(self, engine: ReadView) -> None:
        self.level = int.from_bytes(engine.get(LEVEL_KEY) or b"", "big")
        if self.level > FEATURE_LEVEL:
            raise LevelTooHighError(self.level)

    def allows(self, kind: int) -> bool:
        return COMMAND_LEVELS.get(kind, 0) <= self.level

    def apply(self, payload: bytes, member_ids: Collection[int], batch: WriteBatch) -> None:
        """Carry out a FEATURE_LEVEL command, in memory and in ``batch``.  A level never falls.

        Raises:
            MalformedCommandError: ``encode_level`` did not make the payload.
            LevelTooLowError: A member has joined since the proposer looked at their levels.
            LevelTooHighError: This member was replaced by an older version since then.
        """
        if not payload or len(payload) % 8:
            raise MalformedCommandError(f"a feature level in {len(payload)} bytes")
        level, *understood_by = struct.unpack(f">{len(payload) // 8}Q", payload)
        if level <= self.level:
            return
        if not set(member_ids) <= set(understood_by):
            raise LevelTooLowError
        if level > FEATURE_LEVEL:
            raise LevelTooHighError(level)
        self.level = level
        batch.put(LEVEL_KEY, level.to_bytes(8, "big"))
