"""Plants deliberate faults in the core, to show that the simulation finds them.

A mutant names a function, a part of its source text, and a faulty text that replaces it. The changed source
is compiled into the running function, so no file changes. A mutant whose text the source no longer contains
raises an error, because it would test nothing.

``make hunt NAME=mutants`` runs all of them and prints how many seeds it took to find each.
"""

import argparse
import importlib
import inspect
import sys
import textwrap
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from contextlib import contextmanager
from multiprocessing import get_context
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from kvtest.sim.plan import PLANS, schedule_of
from kvtest.sim.shrink import Failure, attempt

__all__ = ["MUTANTS", "Caught", "Mutant", "OutdatedError", "hunt", "mutated"]

#: Number of seeds to try before a mutant counts as not found.
SEEDS = 300


class OutdatedError(Exception):
    """The text that a mutant changes doesn't occur exactly once."""


class Mutant(NamedTuple):
    """One deliberate fault."""

    name: str
    #: What a member with this fault does, as a verb phrase: "a member that ...".
    fault: str
    #: ``module:function`` or ``module:class.method``.
    where: str
    old: str
    new: str
    #: The simulation plan that finds it soonest. Others are tried too.
    plan: str = "three-members"
    #: Further places that must change together with the first: where, old, new.
    also: tuple[tuple[str, str, str], ...] = ()

    @property
    def edits(self) -> tuple[tuple[str, str, str], ...]:
        """All changes: where, old, new."""
        return ((self.where, self.old, self.new), *self.also)


_NEWCOMER = "kvnode.server.cluster.newcomer:Newcomer.admits"

MUTANTS = (
    # Disks.
    Mutant(
        "stalled-leader-stays",
        "keeps leading although its disk has stalled",
        "kvnode.raft.leader:tick",
        "elif not state.is_fit:",
        "elif False:",
        "stalled-disks",
    ),
    # Times.
    Mutant(
        "forwarded-without-stamp",
        "gives writes that followers forward the time of an earlier write",
        "kvnode.server.core.replica:Replica.step",
        "self.before_proposal()",
        "pass",
    ),
    # Quotas.
    Mutant(
        "usage-not-saved-at-compaction",
        "compacts the versions that its next start needs to know the usage of quotas",
        "kvnode.apply.quotas.ledger:Ledger.save_if_due",
        "is_compacted or ",
        "",
        "quotas",
    ),
    Mutant(
        "usage-counted-twice",
        "counts a write for a new quota although the count has yet to reach its key",
        "kvnode.apply.quotas.ledger:Ledger.record",
        "cursor is None or key < cursor",
        "True",
        "quotas",
    ),
    # Memory.
    Mutant(
        "memory-unguarded",
        "lets the data grow although its memory is full",
        "kvnode.server.memory.data_budget:StateBudget.admits",
        "self.is_full and not",
        "False and not",
        "short-memory",
    ),
    Mutant(
        "memory-blames-all",
        "refuses the writes beside a flood too",
        "kvnode.server.memory.data_budget:StateBudget._take",
        "not self._ledger.is_light(owner, size_bytes, room_bytes)",
        "True",
        "short-memory",
    ),
    # Durability.
    Mutant(
        "promise-before-disk",
        "votes and confirms entries before they are on its disk",
        "kvnode.raft.raw_node:RawNode._take_persist",
        "messages = tuple(state.messages_after_persist)",
        "state.messages += state.messages_after_persist; messages = ()",
    ),
    Mutant(
        "count-own-copy-early",
        "as leader, counts its own copy before it is on disk",
        "kvnode.raft.leader:propose",
        "state.log.append(entries)",
        "state.log.append(entries)\n"
        "        state.tracker.progress[state.member_id].advance(state.log.last_index)",
    ),
    Mutant(
        "failed-sync-ignored",
        "treats a failed write as successful",
        "kvnode.storage.log_store:PreparedSave.write",
        "self._engine.write(self._batch, sync=self._sync)",
        "try:\n"
        "        self._engine.write(self._batch, sync=self._sync)\n"
        "    except Exception:\n"
        "        self._engine._failure = None",
        "bad-disks",
    ),
    Mutant(
        "unsynced-writes",
        "doesn't wait for its disk to sync",
        "kvnode.storage.log_store:PreparedSave.write",
        "sync=self._sync",
        "sync=False",
    ),
    Mutant(
        "damaged-state-served",
        "skips the damaged part of its state and serves the rest",
        "kvnode.mvcc.loading:Loaded._restore",
        "for db_key, record, size in engine.stubs(start, REVISIONS_END):",
        "from kvnode.storage.errors import StorageCorruptError\n"
        "    def readable():\n"
        "        try:\n"
        "            yield from engine.stubs(start, REVISIONS_END)\n"
        "        except StorageCorruptError:\n"
        "            return\n"
        "    for db_key, record, size in readable():",
        "bad-disks",
        # The time map reads the newest records too, and would stop the member.
        also=(
            (
                "kvnode.apply.stamp_store:StampStore.__init__",
                "self.chain = self._read_chain()",
                (
                    "damaged = getattr(view, 'damaged', set()); hidden = set(damaged); damaged.clear(); "
                    "self.chain = self._read_chain(); damaged |= hidden"
                ),
            ),
        ),
    ),
    Mutant(
        "old-tail-stays",
        "leaves replaced entries on disk after the new ones",
        "kvnode.storage.log_store:LogStore.prepare_save",
        "if new_last < last:",
        "if False:",
        "unrest",
    ),
    Mutant(
        "wiped-disk-accepted",
        "rejoins under its old ID after losing its disk",
        "kvnode.server.cluster.bootstrap:join_cluster",
        'if fields["name"] or member in (int(m) for m in answer["started"]):',
        "if False:",
        "bad-disks",
        also=((_NEWCOMER, "if self._has_entries or", "if True or"),),
    ),
    Mutant(
        "asks-only-at-start",
        "votes with an emptied disk if no other member has answered at its start",
        _NEWCOMER,
        "if self._has_entries or",
        "if True or",
        "emptied-disks",
    ),
    # Silent leaders.
    Mutant(
        "doubt-alone",
        "gives up its leader although no other voter doubts it",
        "kvnode.raft.election:doubt_leader",
        "repeat_pre_vote(state)",
        "give_up_leader(state)",
        "short-outages",
    ),
    Mutant(
        "doubt-outlasts-heartbeat",
        "goes on doubting a leader that it hears again",
        "kvnode.raft.follower:_record_leader_contact",
        "state.doubts_leader = False",
        "pass",
        "short-outages",
    ),
    Mutant(
        "early-election-refuses",
        "refuses calls that require a leader during an early election",
        "kvnode.raft.election:give_up_leader",
        "state.begin_grace()",
        "pass",
        "short-outages",
    ),
    Mutant(
        "deposed-leader-refuses",
        "refuses calls that require a leader when it returns after an early election",
        "kvnode.raft.step:_admit_higher_term",
        "state.begin_grace()",
        "pass",
        "short-outages",
    ),
    Mutant(
        "early-candidate-ignored",
        "ignores the candidate of an early election if the leader is back",
        "kvnode.raft.step:_is_disruptive",
        "state.awaits_early_vote(request.term)",
        "False",
        "short-outages",
    ),
    Mutant(
        "early-election-shortens-leases",
        "lets leases end sooner after an early election",
        "kvnode.server.core.consensus:Consensus._report",
        " + self.grace_s",
        "",
        "short-outages",
    ),
    # Elections.
    Mutant(
        "vote-twice",
        "votes for every candidate in a term",
        "kvnode.raft.election:_may_vote_for",
        "return state.vote == request.from_id or (state.vote == NO_MEMBER and state.leader_id == NO_MEMBER)",
        "return True",
        "many-elections",
    ),
    Mutant(
        "vote-forgotten",
        "forgets its vote when it restarts",
        "kvnode.raft.state:RaftState.__init__",
        "self.vote = hard_state.vote",
        "self.vote = NO_MEMBER",
        "unrest",
    ),
    Mutant(
        "vote-for-shorter-log",
        "votes for a candidate whose log is behind its own",
        "kvnode.raft.log:Log.is_up_to_date",
        "return (last_term, last_index) >= (self.last_term, self.last_index)",
        "return True",
    ),
    Mutant(
        "own-vote-early",
        "as candidate, counts its own vote before it is on disk",
        "kvnode.raft.election:_elect",
        "_request_votes(state, is_pre_vote=False, is_transfer=is_transfer)",
        "_request_votes(state, is_pre_vote=False, is_transfer=is_transfer)\n"
        "    state.messages += state.messages_after_persist; state.messages_after_persist = []\n"
        "    _tally(state, state.member_id, granted=True)",
        "many-elections",
    ),
    Mutant(
        "no-pre-vote",
        "campaigns without asking whether it could win an election",
        "kvnode.raft.election:campaign",
        "if state.config.pre_vote and not is_transfer:",
        "if False:",
    ),
    Mutant(
        "late-pre-votes-count",
        "counts pre-votes from an earlier campaign",
        "kvnode.raft.election:handle_vote_response",
        "if message.is_pre_vote and message.granted and message.term != state.term + 1:",
        "if False:",
        "many-elections",
    ),
    Mutant(
        "no-check-quorum",
        "keeps leading although a quorum is silent",
        "kvnode.raft.leader:tick",
        "if state.config.check_quorum and not state.tracker.quorum_active():",
        "if False:",
        "many-elections",
    ),
    # Quorums.
    Mutant(
        "learner-counts",
        "counts learners when it commits",
        "kvnode.raft.tracker:Tracker._update_lists",
        "[self.progress[i] for i in self.conf_state.voters]",
        "list(self.progress.values())",
        "one-member-grows",
    ),
    Mutant(
        "half-is-enough-to-commit",
        "commits an entry that only half of the voters have",
        "kvnode.raft.quorum:reached_by_majority",
        "return ordered[(len(ordered) - 1) // 2]",
        "return ordered[len(ordered) // 2]",
        "one-member-grows",
    ),
    Mutant(
        "half-is-enough-to-lead",
        "leads with the votes of only half of the voters",
        "kvnode.raft.quorum:majority",
        "return voter_count // 2 + 1",
        "return (voter_count + 1) // 2",
        "changing-members",
    ),
    Mutant(
        "old-term-committed",
        "commits entries of earlier terms by counting copies",
        "kvnode.raft.replication:maybe_commit",
        "if index < state.term_start_index or not state.log.commit_to(index):",
        "if not state.log.commit_to(index):",
        "unrest",
    ),
    # Replication.
    Mutant(
        "stale-append-truncates",
        "truncates its log when an old append arrives late",
        "kvnode.raft.log:Log.merge",
        "if not self.matches(entry.index, entry.term):",
        "if True:",
    ),
    Mutant(
        "append-anywhere",
        "accepts entries without comparing the term of the entry before them",
        "kvnode.raft.follower:handle_append",
        "elif not log.matches(prev_index, message.prev_term):",
        "elif prev_index > log.last_index:",
        "unrest",
    ),
    Mutant(
        "heartbeat-commits-all",
        "as leader, tells members to commit entries that they may not have",
        "kvnode.raft.replication:_send_heartbeats",
        "known = min(progress.match_index, commit_index)",
        "known = commit_index",
    ),
    Mutant(
        "old-snapshot-taken",
        "installs a snapshot that is older than its state",
        "kvnode.raft.follower:_snapshot_refusal",
        "if metadata.index <= log.commit_index:",
        "if False:",
        "late-snapshots",
    ),
    # Reads.
    Mutant(
        "read-unconfirmed",
        "answers linearizable reads without confirming that it still leads",
        "kvnode.raft.read_index:start",
        "reads.add(state.visible_index(), read)",
        "if read.from_id == state.member_id:\n"
        "        state.read_states.append(ReadState(state.log.commit_index, read.context))\n"
        "        return\n"
        "    reads.add(state.visible_index(), read)",
        "frozen-leaders",
    ),
    Mutant(
        "reader-asks-nobody",
        "as a reader, answers linearizable reads without asking the leader",
        "kvnode.server.core.consensus:Consensus.linearizable",
        "self._reads.add(",
        "done(None) if self._state.is_reader else self._reads.add(",
        "readers",
    ),
    Mutant(
        "reader-reads-what-it-has",
        "as leader, confirms a reader's reads at the last entry that the reader has",
        "kvnode.raft.read_index:start",
        "reads.add(state.visible_index(), read)",
        "asker = state.tracker.progress.get(read.from_id)\n"
        "    is_learner = asker is not None and asker.is_learner\n"
        "    reads.add(min(asker.match_index, state.log.commit_index) if is_learner"
        " else state.log.commit_index, read)",
        "readers",
    ),
    Mutant(
        "reader-promoted",
        "promotes a reader like a learner",
        "kvnode.apply.membership:Membership.check",
        "if member.is_reader and not change.is_reader:",
        "if False:",
        "readers",
    ),
    Mutant(
        "full-reader-stops-writes",
        "as a reader, raises the NOSPACE alarm when its disk is nearly full",
        "kvnode.server.upkeep.disk:Disk._check_room",
        "if not self._may_be_reader and",
        "if",
        "readers",
    ),
    Mutant(
        "read-before-first-commit",
        "answers linearizable reads before it has committed an entry in its term",
        "kvnode.raft.read_index:start",
        "if not state.committed_in_term():",
        "if False:",
        "unrest",
    ),
    Mutant(
        "read-before-applied",
        "answers linearizable reads before it has applied the entries that they need",
        "kvnode.server.core.reads:Reads.applied",
        "if needed <= index:",
        "if True:",
    ),
    Mutant(
        "late-confirmation-counts",
        "accepts the confirmation of an earlier round of reads",
        "kvnode.server.core.reads:Reads.confirmed",
        "count = self._rounds.get(context, 0)",
        "count = len(self._asked)",
        "bad-network",
    ),
    # Sync notices.
    Mutant(
        "notice-before-own-disk",
        "as leader, lets a follower commit what only that follower has stored",
        "kvnode.raft.replication:flush",
        "if state.notified_index > state.log.commit_index:\n        sync_notices.send(state)",
        "stable_index, state.log.stable_index = state.log.stable_index, last_index\n"
        "    sync_notices.send(state)\n"
        "    state.log.stable_index = stable_index",
    ),
    Mutant(
        "notice-commits-at-once",
        "commits after a sync notice without waiting for its own disk",
        "kvnode.raft.sync_notices:commit_if_synced",
        " <= log.stable_index",
        "",
    ),
    Mutant(
        "notice-among-five",
        "as leader, lets a follower commit although the two are no majority",
        "kvnode.raft.sync_notices:send",
        "state.is_quorum_with(to_id)",
        "state.committed_in_term()",
        "five-members",
    ),
    Mutant(
        "read-behind-notice",
        "as leader, confirms reads at its commit index although a follower may be ahead",
        "kvnode.raft.state:RaftState.visible_index",
        "max(index, self.notified_index)",
        "index",
    ),
    # Applying.
    Mutant(
        "applied-twice",
        "applies the last entry again after a restart",
        "kvnode.apply.position:read_applied",
        "AppliedPosition(seal.index, seal.term)",
        "AppliedPosition(max(seal.index - 1, 1), seal.term)",
    ),
    Mutant(
        "entries-skipped",
        "after a restart, skips entries that were committed but not applied",
        "kvnode.raft.log:Log.__init__",
        "self.applying_index = applied\n",
        "self.applying_index = self.commit_index\n",
    ),
    Mutant(
        "swap-always-wins",
        "treats every comparison in a transaction as true",
        "kvnode.read.txn:_choose_branch",
        "if not succeeded:\n            break",
        "succeeded = True",
    ),
    Mutant(
        "newest-version-compacted",
        "compacts away a version that can still be read",
        "kvnode.mvcc.key_index:KeyIndex.prune",
        "if kept_from == _FIRST:",
        "kept_from += kept_from + 1 < len(entry) and entry[kept_from] >> MAIN_SHIFT < compact_revision\n"
        "    if kept_from == _FIRST:",
    ),
    Mutant(
        "proposed-twice",
        "repeats proposals that may still be committed",
        "kvnode.server.core.proposals:Proposals.term_passed",
        "if 0 < write.term < term",
        "if 0 < write.term <= term",
        "unrest",
    ),
    Mutant(
        "unknown-told-as-lost",
        "repeats proposals that an installed snapshot may already contain",
        "kvnode.server.core.proposals:Proposals.skipped_to",
        "self._fail(",
        "(lambda ids, _: self._queue_again(ids))(",
        "lagging-members",
    ),
    # Membership.
    Mutant(
        "two-changes-at-once",
        "starts a membership change while another one is under way",
        "kvnode.raft.membership:check_proposal",
        "if state.pending_conf_index > state.log.applied_index or not state.committed_in_term():",
        "if False:",
        "changing-members",
    ),
    Mutant(
        "change-counts-early",
        "uses a new membership that it would forget in a crash",
        "kvnode.raft.log:Log.take_committed",
        "if entries[-1].index > self.durable_commit:",
        "if False:",
        "changing-members",
    ),
    Mutant(
        "promotion-not-counted",
        "doesn't count a learner that became a voter",
        "kvnode.apply.cluster_commands:ClusterCommands.conf_change",
        "accepted.append(change)",
        "accepted.append(change) if not described.is_promotion else None",
        "changing-members",
    ),
    # Snapshots.
    Mutant(
        "snapshot-without-leases",
        "leaves leases out of the snapshots that it sends",
        "kvnode.storage.snapshots:SnapshotWriter._frames",
        "iter(records)",
        '(record for record in records if record[0][:1] != b"l")',
        "lagging-members",
    ),
    Mutant(
        "snapshot-unchecked",
        "accepts a snapshot that was damaged on the way",
        "kvnode.storage.snapshots:SnapshotReader._next_frame",
        "if zlib.crc32(payload, zlib.crc32(_FRAME_BODY.pack(tag, length))) != checksum:",
        "if False:",
        "lagging-members",
        (
            (
                "kvnode.storage.snapshots:SnapshotReader._check_footer",
                "if count != self._record_count or (self._hashes and digest != self._digest.digest()):",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "silent-sender-blocks",
        "refuses all later snapshots after the sender of one has fallen silent",
        "kvnode.server.upkeep.snapshots:Snapshots._until_superseded",
        "if earlier_term <= term and not earlier.expired():",
        "if False:",
        "broken-streams",
    ),
    Mutant(
        "failed-snapshot-unreported",
        "as leader, waits forever for a snapshot whose transfer has failed",
        "kvnode.server.upkeep.snapshots:Snapshots._send",
        "self._consensus.node.report_snapshot(",
        "is_sent and self._consensus.node.report_snapshot(",
        "broken-streams",
    ),
    Mutant(
        "unread-backup-stays",
        "never ends a backup whose client has stopped reading",
        "kvnode.api.services.maintenance:_send_part",
        "STALLED_BACKUP_S)",
        "None)",
        "broken-streams",
    ),
    Mutant(
        "log-trimmed-before-sync",
        "deletes log entries before the state that has them is on disk",
        "kvnode.server.upkeep.log_compaction:LogCompaction._sync_and_compact",
        "await self._state.thread.run(applier.engine.sync, is_write=True)",
        "pass",
        "lagging-members",
    ),
    # Watches.
    Mutant(
        "watch-skips-compacted",
        "doesn't tell a watch that its next revision was compacted",
        "kvnode.mvcc.watch:WatchHub.catch_up",
        "if watcher.next_revision < compacted:",
        "if False:",
        "lagging-members",
    ),
    Mutant(
        "watch-loses-at-catch-up",
        "skips a revision between two steps of catching up a watch",
        "kvnode.mvcc.watch:WatchHub._read_slice",
        "return main",
        "return main + 1",
        "lagging-members",
    ),
    Mutant(
        "watch-loses-refused",
        "drops events that a slow client had no room for",
        "kvnode.mvcc.watch:WatchHub._retry_pending",
        "if not watcher.sink.deliver(watcher, revision, batch):\n        return False",
        "watcher.sink.deliver(watcher, revision, batch)",
        "lagging-members",
    ),
    Mutant(
        "watch-loses-snapshot",
        "sends no events for the revisions that an installed snapshot added",
        "kvnode.mvcc.watch:WatchHub.reset",
        "self._unsync(self.revision + 1)",
        "self._unsync(store.current_revision + 1)",
        "lagging-members",
    ),
    Mutant(
        "watch-from-the-future-hears-all",
        "sends a watch the revisions before its start",
        "kvnode.mvcc.watch:WatchHub._notify",
        "max(watcher.next_revision, first_revision)",
        "first_revision",
        "lagging-members",
    ),
    Mutant(
        "progress-ahead",
        "reports progress to a watch that hasn't received all events",
        "kvnode.mvcc.watch:WatchHub.progress",
        "if watcher.state != SYNCED or watcher.spec.start_revision > self.revision:",
        "if False:",
        "lagging-members",
    ),
    # Long commands.
    Mutant(
        "half-a-command-is-read",
        "answers reads while a command is only partly applied",
        "kvnode.mvcc.store:Store.is_latest",
        "return revision ==",
        "return revision == self.current_revision or revision ==",
    ),
    Mutant(
        "watch-ahead-of-batch",
        "sends events of a batch that is still being applied, and later sends them again",
        "kvnode.mvcc.watch:WatchHub._read_slice",
        "main > last or ",
        "",
    ),
    # Leases.
    Mutant(
        "lease-ends-with-leader",
        "as new leader, lets leases expire too early",
        "kvnode.lease.lessor:Lessor._start_old_clocks",
        "expiry_s = self._start_s + (lease.remaining_s or lease.ttl_s)",
        "expiry_s = now_s + (lease.remaining_s or lease.ttl_s) / 4",
        "changes-of-leader",
    ),
    Mutant(
        "old-leaders-clock",
        "revokes leases that only a deposed leader considered expired",
        "kvnode.server.core.proposals:Proposals.take",
        "if write.only_term and write.only_term != term:",
        "if False:",
        "frozen-leases",
    ),
    Mutant(
        "renewal-forgotten",
        "confirms lease renewals without renewing the leases",
        "kvnode.lease.lessor:Lessor.renew",
        "lease.expiry_s = max(lease.expiry_s, now_s + lease.ttl_s)",
        "pass",
    ),
    Mutant(
        "checkpoint-stays",
        "keeps the old checkpoint of a lease that was renewed",
        "kvnode.lease.lessor:Lessor.has_checkpoint",
        "return lease is not None and (lease.remaining_s > 0 or lease_id in self._checkpointing)",
        "return False",
        "leases",
    ),
    # Users.
    Mutant(
        "users-unchecked",
        "doesn't check permissions when it applies a write",
        "kvnode.apply.auth_commands:AuthCommands._as_user",
        "if self._auth.is_enabled and caller != MEMBER:",
        "if False:",
        "changing-users",
    ),
    Mutant(
        "old-permissions",
        "uses a user's old permissions after they were changed",
        "kvnode.auth.store:AuthStore._changed",
        "self._allowed.clear()",
        "pass",
        "changing-users",
    ),
    Mutant(
        "auth-enabled-late",
        "accepts writes that were proposed before authentication was enabled",
        "kvnode.apply.auth_commands:AuthCommands._enable",
        "self._guard()",
        "pass",
        "changing-users",
    ),
    # Reads during long commands.
    Mutant(
        "early-read-behind-peer",
        "reads from before a deletion that another member has finished",
        "kvnode.server.core.early_reads:EarlyReads._may_be_ahead",
        "_INDEX.unpack(answer)[0] > index",
        "False",
        "long-deletions",
    ),
    # Following.
    Mutant(
        "read-behind-source",
        "answers a linearizable read without asking its source",
        "kvnode.server.follow.forwarding:Forwarder.linearizable",
        "not (following.is_on and following.state.passes_on)",
        "following",
        "following",
    ),
    Mutant(
        "promoted-after-refusal",
        "takes over although the switch was refused",
        "kvnode.apply.following:Following._data_step",
        "not is_asked or request.revision != self._store.writer_revision",
        "False",
        "following",
    ),
    Mutant(
        "refill-keeps-deleted",
        "keeps the keys whose deletions its source has compacted",
        "kvnode.apply.copying:Copying.refill",
        "store.delete(key)",
        "pass",
        "following",
    ),
    Mutant(
        "renewed-at-stopped-source",
        "trusts a renewal at its source after the switch",
        "kvnode.server.follow.forwarding:Forwarder._ask_about_leases",
        "await self._consensus.confirm_linearizable()",
        "pass",
        "following",
    ),
)


def _function(where: str) -> FunctionType:
    module_name, _, path = where.partition(":")
    found: Any = importlib.import_module(module_name)
    for name in path.split("."):
        found = inspect.getattr_static(found, name)
    if isinstance(found, staticmethod | classmethod):
        found = found.__func__
    if isinstance(found, property):
        found = found.fget
    found = inspect.unwrap(found)
    if not isinstance(found, FunctionType):
        raise OutdatedError(f"{where} is not a function")
    return found


def _changed_code(function: FunctionType, where: str, old: str, new: str) -> CodeType:
    source = textwrap.dedent(inspect.getsource(function))
    head = "async def " if f"async def {function.__name__}(" in source else "def "
    source = source[source.index(head) :]  # without decorators
    if old not in source:
        raise OutdatedError(f"{where} no longer says {old!r}")
    source = source.replace(old, new, 1)
    namespace: dict[str, Any] = {}
    exec(compile(source, where, "exec", dont_inherit=True), function.__globals__, namespace)
    changed: FunctionType = namespace[function.__name__]
    return changed.__code__


@contextmanager
def mutated(mutant: Mutant) -> Iterator[None]:
    """Run the block with the fault in this process."""
    functions = [_function(where) for where, _, _ in mutant.edits]
    originals = [function.__code__ for function in functions]
    changed = [_changed_code(f, *edit) for f, edit in zip(functions, mutant.edits, strict=True)]
    try:
        for function, code in zip(functions, changed, strict=True):
            function.__code__ = code
        yield
    finally:
        for function, code in zip(functions, originals, strict=True):
            function.__code__ = code


class Caught(NamedTuple):
    """How a mutant was found."""

    seeds: int
    seconds: float
    #: The check that found it. Empty if none did.
    by: str
    name: str = ""


def hunt(mutant: Mutant, seeds: int = SEEDS, plan_name: str = "") -> Caught:
    """Run seeds with the fault until a check fails."""
    begun_s = time.monotonic()
    names = [plan_name or mutant.plan]
    if not plan_name:
        names += [name for name in PLANS if name != mutant.plan]
    with mutated(mutant):
        for seed in range(seeds):
            # Use mostly the plan that should find it, and the others now and then.
            name = names[0] if seed < 20 or seed % 2 else names[seed // 2 % len(names)]
            plan = PLANS[name]
            failure = attempt(plan, seed, schedule_of(seed, plan))
            if failure is not None:
                return Caught(seed + 1, time.monotonic() - begun_s, _short(failure), f"{name}/{seed}")
    return Caught(seeds, time.monotonic() - begun_s, "")


def _short(failure: Failure) -> str:
    return " ".join(str(failure).split())[:100]


def main() -> int:
    """Test all mutants, or those named. Return 1 if one was not found."""
    parser = argparse.ArgumentParser(prog="make hunt NAME=mutants", description=__doc__)
    parser.add_argument("names", nargs="*", help="only these")
    parser.add_argument("--seeds", type=int, default=SEEDS)
    parser.add_argument("--jobs", type=int, default=2)
    options = parser.parse_args()
    chosen = [m for m in MUTANTS if not options.names or m.name in options.names]
    missed: list[str] = []
    counts: Counter[int] = Counter()
    print("| mutant | a member that | seeds | s | found by |\n|---|---|---|---|---|", flush=True)
    # Use a new process for each mutant, so that its fault ends with it.
    context = get_context("spawn")
    with ProcessPoolExecutor(options.jobs, mp_context=context, max_tasks_per_child=1) as pool:
        running = {pool.submit(hunt, mutant, options.seeds): mutant for mutant in chosen}
        for future in as_completed(running):
            mutant, caught = running[future], future.result()
            counts[caught.seeds] += 1
            if not caught.by:
                missed.append(mutant.name)
            print(
                f"| {mutant.name} | {mutant.fault} | {caught.seeds if caught.by else 'none'} |"
                f" {caught.seconds:.0f} | {caught.by or 'NOT FOUND'} |",
                flush=True,
            )
    print(f"\n{len(chosen) - len(missed)} of {len(chosen)} found" + (f", not: {missed}" if missed else ""))
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
