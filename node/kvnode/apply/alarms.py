"""Alarms: while one is raised, members refuse some requests until an operator clears it."""

from collections.abc import Iterator
from typing import Final

from kvnode.pb.rpc_pb2 import AlarmType
from kvnode.storage.engine import ReadView, WriteBatch
from kvnode.storage.keyspace import ALARM_PREFIX, alarm_key, prefix_end

__all__ = ["UNKNOWN_MEMBER", "Alarms"]

#: The member ID of a CORRUPT alarm if it is unknown which member's data is wrong.
UNKNOWN_MEMBER = 0

#: An alarm's key is a prefix byte, the member ID (8 bytes), and the alarm type.
_TYPE_OFFSET: Final = 9


class Alarms:
    """The raised alarms: pairs of member ID and ``AlarmType``, iterated in order."""

    def __init__(self, raised: set[tuple[int, int]] | None = None) -> None:
        self._raised = raised or set()
        #: How many times this process has raised or cleared an alarm.
        self.changes = 0

    @classmethod
    def open(cls, engine: ReadView) -> "Alarms":
        """Read the alarms from the state database.

        Version 0.1.0 also stored unknown alarm types; they are ignored.
        """
        known = AlarmType.values()
        return cls(
            {
                (int.from_bytes(key[1:_TYPE_OFFSET], "big"), key[_TYPE_OFFSET])
                for key, _ in engine.iterate(ALARM_PREFIX, prefix_end(ALARM_PREFIX), include_value=False)
                if key[_TYPE_OFFSET] in known
            }
        )

    def __iter__(self) -> Iterator[tuple[int, int]]:
        return iter(sorted(self._raised))

    def __len__(self) -> int:
        return len(self._raised)

    @property
    def has_no_space(self) -> bool:
        """Whether requests that would add data are refused."""
        return any(alarm == AlarmType.NOSPACE for _, alarm in self._raised)

    @property
    def corrupt_members(self) -> set[int]:
        """The members whose data is wrong, with ``UNKNOWN_MEMBER`` if it may be any member."""
        return {member_id for member_id, alarm in self._raised if alarm == AlarmType.CORRUPT}

    def raised(self, alarm: int = AlarmType.NONE) -> list[tuple[int, int]]:
        """The raised alarms of one type, or all of them for NONE."""
        return [pair for pair in self if alarm in (AlarmType.NONE, pair[1])]

    def activate(self, member_id: int, alarm: int, batch: WriteBatch) -> None:
        """Raise an alarm that has passed ``check_alarm``, in memory and in ``batch``."""
        self.changes += (member_id, alarm) not in self._raised
        self._raised.add((member_id, alarm))
        batch.put(alarm_key(member_id, alarm), b"")

    def deactivate(self, member_id: int, alarm: int, batch: WriteBatch) -> bool:
        """Clear an alarm, in memory and in ``batch``.  Return whether it was raised."""
        if (member_id, alarm) not in self._raised:
            return False
        self.changes += 1
        self._raised.discard((member_id, alarm))
        batch.delete(alarm_key(member_id, alarm))
        return True
