"""Checks the members' time maps and lineages against what the simulation has seen."""

from collections.abc import Sequence
from itertools import pairwise

from kvclient.history import Ancestry, Position, ancestry, position_of
from kvnode.apply.applier import AppliedBatch, Applier
from kvnode.apply.time_lookup import TimeLookup
from kvnode.raft.types import Entry
from kvtest.raft.invariants import InvariantBrokenError

__all__ = ["EPOCH_S", "Times"]

#: The time of day at which a run begins.
EPOCH_S = 1_800_000_000


class Times:
    def __init__(self, *, allows_holes: bool) -> None:
        self._allows_holes = allows_holes
        #: The second in which a leader appended an entry, by term and index, if its stamp must be right.
        self.appended: dict[tuple[int, int], int] = {}
        self._states: dict[int, object] = {}
        #: The phase of following in which each history was seen.
        self._phases: dict[int, int] = {}
        #: By applied index.
        self._positions: dict[int, Position] = {}

    def applied(self, applier: Applier, entries: Sequence[Entry], batch: AppliedBatch) -> None:
        """Check that a standby's history ends in time, and that new revisions have their entries' seconds."""
        if applier.history.is_open:
            following, history_id = applier.following, applier.history.lineage(0).id
            phase = following.state.phase
            if following.is_filling or self._phases.setdefault(history_id, phase) != phase:
                raise InvariantBrokenError(f"history {history_id:x} has outlived a fill or a switch")
        seconds = [self.appended.get((entry.term, entry.index)) for entry in entries if entry.data]
        if not batch.changes or None in seconds:
            return
        first = max(batch.changes[0][0], applier.store.compact_revision)
        for stamp in _lookup(applier).stamps(first, batch.changes[-1][0]):
            if stamp.time_ms // 1000 not in seconds and (stamp.time_ms or not self._allows_holes):
                raise InvariantBrokenError(f"wrong time: {stamp} for entries of the seconds {seconds}")

    def state(self, member: int, applier: Applier) -> None:
        """Check that members agree, that no time goes back, and that earlier positions stay ancestors."""
        index, revision = applier.applied_index, applier.store.current_revision
        lineage, stamps = applier.history.lineage(revision), list(_lookup(applier).stamps(1, revision))
        if self._states.setdefault(index, (lineage, stamps)) != (lineage, stamps):
            raise InvariantBrokenError(f"at {index}, member {member} has another lineage or other times")
        if any(one > other for one, other in pairwise(stamp.time_ms for stamp in stamps if stamp.time_ms)):
            raise InvariantBrokenError(f"the times of member {member} go back: {stamps}")
        if not applier.history.is_stamped:
            return
        self._positions[index] = position_of(lineage)
        for earlier, position in self._positions.items():
            has_branched = applier.following.state.phase and position.history_id != lineage.id
            is_due = earlier <= index and position.term_id and not has_branched
            if is_due and ancestry(position, lineage) is not Ancestry.ANCESTOR:
                raise InvariantBrokenError(f"member {member} doesn't continue {position}: {lineage}")


def _lookup(applier: Applier) -> TimeLookup:
    return TimeLookup(applier.history.times, applier.store.current_revision, applier.store.compact_revision)
