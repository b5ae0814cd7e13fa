"""``--force-new-cluster``: one member continues alone with its own data after the quorum is lost for good.

It appends entries to its own log that remove the other members, and then treats the whole log as committed.
Entries that may never have been committed thus become part of the state.  Some of them may have been
acknowledged, and none contradicts an acknowledged write.  Writes that this member lacks are lost, so the
cluster gets a new history ID, by which clients can detect the loss.  With ``--force-new-cluster-time``, it
also skips the revisions that those writes may have had.  The plain flag keeps the revision, as in etcd.
"""

import logging

from kvnode.apply.commands import CommandKind, encode_command
from kvnode.apply.history_commands import SKIP_REVISIONS
from kvnode.apply.levels import SKIPPING_LEVEL, encode_level
from kvnode.apply.membership import MemberChange, Membership, decode_member_change, encode_member_change
from kvnode.apply.position import read_applied
from kvnode.raft.types import (
    ConfChangeKind,
    Entry,
    EntryKind,
    HardState,
    MemberId,
    decode_conf_change,
    encode_conf_change,
)
from kvnode.server.errors import StartError
from kvnode.storage.directory.data_dir import DataDirectory, OpenData

__all__ = ["force_single_member", "membership_at_log_end"]

#: Log bytes to read at a time.
_PAGE_BYTES = 1 << 20
#: A later request skips further, because it may repeat a recovery from another member, which knows nothing of
#: the writes in between.  The amount starts again at 0 every 48 days, because very high revisions need more
#: memory.  Two requests around such a turn still get different revisions, but the later one gets the lower.
_REVISIONS_PER_S = 10_000
_TURN_S = 1 << 22

log = logging.getLogger(__name__)


def force_single_member(
    opened: OpenData, member_id: int, data: DataDirectory, requested_s: int, max_level: int
) -> None:
    """Make a stopped member the only one of its cluster, unless the request is outdated.

    ``requested_s`` is ``--force-new-cluster-time``.  The request is outdated if this member was created or
    last recovered at or after that time.  0 turns the check off.  ``max_level`` is ``--max-feature-level``.

    Raises:
        StartError: According to its data, this member was removed.
    """
    if 0 < requested_s <= (founded_s := data.last_founded_s()):
        log.warning(
            "--force-new-cluster is ignored: --force-new-cluster-time is %d, but this member was created or"
            " last recovered at %d",
            requested_s,
            founded_s,
        )
        return
    skip = b""
    if requested_s and not 0 <= max_level < SKIPPING_LEVEL:
        skip = SKIP_REVISIONS + (requested_s % _TURN_S * _REVISIONS_PER_S).to_bytes(8, "big")
    _remove_others(opened, member_id, skip)
    if requested_s:
        data.record_founded(requested_s)


def _remove_others(opened: OpenData, member_id: int, skip: bytes) -> None:
    membership = membership_at_log_end(opened)
    own_record = membership.get(member_id)
    if own_record is None:
        raise StartError(f"member {member_id:x} was removed from its cluster, so it can't continue alone")
    changes = [
        MemberChange(0, ConfChangeKind.REMOVE, other.id)
        for other in membership.sorted()
        if other.id != member_id
    ]
    if own_record.is_learner:
        promotion = MemberChange(0, ConfChangeKind.ADD_VOTER, MemberId(member_id), is_promotion=True)
        changes.insert(0, promotion._replace(is_reader=own_record.is_reader))
    raft_log = opened.log
    first = raft_log.last_index() + 1
    hard_state = raft_log.hard_state
    entries = [
        Entry(
            hard_state.term,
            first + position,
            EntryKind.CONF_CHANGE,
            encode_conf_change(encode_member_change(change)),
        )
        for position, change in enumerate(changes)
    ]
    # END_HISTORY makes the cluster take a new history ID.  There is no need to check the feature level first.
    # If the level is too low for history IDs, every version rejects the command when applying it, so replicas
    # can't diverge.
    commands = [encode_command(CommandKind.END_HISTORY, 0, skip)]
    if skip:
        commands.insert(
            0, encode_command(CommandKind.FEATURE_LEVEL, 0, encode_level(SKIPPING_LEVEL, [member_id]))
        )
    for command in commands:
        entries.append(Entry(hard_state.term, first + len(entries), EntryKind.NORMAL, command))
    raft_log.save(HardState(hard_state.term, hard_state.vote, entries[-1].index), entries)
    log.warning(
        "--force-new-cluster: this member continues as the only one, on a new timeline; remove the flag now",
        extra={
            "removed": [f"{change.member_id:x}" for change in changes if not change.is_promotion],
            "last_index": entries[-1].index,
            "former_commit_index": hard_state.commit,
        },
    )


def membership_at_log_end(opened: OpenData) -> Membership:
    """Return the membership as of the end of the log, without changing the state."""
    membership = Membership.open(opened.state_engine)
    discarded_batch = opened.state_engine.batch()
    raft_log = opened.log
    index = max(read_applied(opened.state_engine).index + 1, raft_log.first_index())
    while index <= raft_log.last_index():
        for entry in raft_log.entries(index, raft_log.last_index() + 1, _PAGE_BYTES):
            index = entry.index + 1
            if entry.kind is not EntryKind.CONF_CHANGE:
                continue
            change = decode_member_change(decode_conf_change(entry.data))
            if membership.check(change) is None:
                membership.apply(change, discarded_batch)
    return membership
