"""Keeps the usage of quotas exact, and stores it.  An *account* is one prefix's usage under a rule.

The usage is updated in memory at each write, but saved only from time to time.  If every batch rewrote the
same usage records, the key ranges of all LevelDB tables would overlap, and LevelDB would have to keep merging
them (see ``storage.seal``).

At startup, the member loads the saved usage and replays the later revisions.  To replay an update, it needs
the size of the key's previous version, which a compaction may delete.  So the usage is also saved whenever a
compaction passes the revision of the last save.

A new rule must count the keys that already exist.  Each QUOTA_COUNT command in the Raft log counts one slice
of them.  So other writes can run in between, and all members agree on the partial count.  After a rule is
deleted, these commands also delete its stored accounts, a slice at a time.

A rule's *cursor* is the first key that is not counted yet.  A *packed* revision is main and sub-revision in
one integer, and identifies a version of a key.
"""

import struct
from typing import Final

from kvnode.apply.quotas.overdrafts import Overdrafts
from kvnode.apply.quotas.rules import Account, Rule, RuleTable
from kvnode.apply.quotas.sizes import RecentSizes
from kvnode.base.steps import ITEMS_PER_STEP, RECORDS_PER_STEP, Steps
from kvnode.mvcc.loading import RECORD_COST_BYTES
from kvnode.mvcc.records import key_of_record, value_size
from kvnode.mvcc.revision import MAX_SUB, REVISIONS_END, is_tombstone, pack, parse_key
from kvnode.mvcc.store import Store
from kvnode.pb.quota_pb2 import QuotaRules
from kvnode.storage.engine import WriteBatch
from kvnode.storage.keyspace import is_seal_key, meta_key, prefix_end, revision_key

__all__ = ["RULES_KEY", "USAGE_KEY", "Ledger"]

#: The key of the stored ``QuotaRules``.
RULES_KEY: Final = meta_key("quota/rules")
#: The key of the revision at which the usage was saved, and the prefix of all other usage records.  Backups
#: omit them all, because the replay of an archive changes keys without counting them.
USAGE_KEY: Final = meta_key("quota/usage")
#: Followed by a pattern.  The value is the rule's cursor, or empty once all keys are counted.
_CURSOR_PREFIX: Final = USAGE_KEY + b"/cursor/"
#: Followed by the length of a pattern (2 bytes), the pattern, and a prefix.  The value is keys and bytes.
_ACCOUNT_PREFIX: Final = USAGE_KEY + b"/account/"
_ACCOUNT: Final = struct.Struct(">qq")
_OVERDRAFT_PREFIX: Final = USAGE_KEY + b"/overdraft/"
#: Save the usage once a restart would have this much to read, as ``mvcc.loading`` measures it: about 60,000
#: small puts.
UNSAVED_BYTES = 64 * 2**20


class Ledger:
    """The rules and the usage of one state, including the changes of the open batch."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._sizes = RecentSizes()
        self.stored_rules = QuotaRules.FromString(store.engine.get(RULES_KEY) or b"")
        self.table = RuleTable()
        for message in self.stored_rules.rules:
            self.table.add(Rule(message))
        self.has_rates = any(rule.rate for rule in self.table.by_pattern.values())
        #: Each member enforces rate limits by itself, but also counts recent writes that other members have
        #: proposed.  The applier sets ``is_remote`` while it applies such a write, whose size is then added
        #: to ``Rule.remote_bytes``.  A write is recent if its time is after ``recent_ms``.  Neither field is
        #: replicated.
        self.is_remote = False
        self.recent_ms = 1 << 60
        self._unsaved_accounts: list[tuple[Rule, Account]] = []
        self._unsaved_bytes = 0
        self._saved_revision = int.from_bytes(store.engine.get(USAGE_KEY) or b"", "big")
        #: Whether counting has begun.  Until then, rules from a backup have no effect on the state.
        self.is_on = self._saved_revision > 0
        #: Accounts that ``forget`` has dropped, but whose records are still on disk, by rule pattern.  After
        #: a restart, they are recognized because no cursor is stored for their rule.
        self.obsolete: dict[bytes, dict[bytes, Account]] = {}
        #: The total size of all accounts' prefixes, including obsolete accounts.
        self.prefix_bytes = 0
        #: How far each Kubernetes object has exceeded a quota while it is being deleted.
        self.overdrafts = Overdrafts(_OVERDRAFT_PREFIX)
        #: Compiled code reads this faster than an attribute of ``overdrafts``.
        self._overdraft_bytes_by_key: dict[bytes, int] = self.overdrafts.bytes_by_key
        self._load()
        if self.is_on:
            self._count_unsaved_changes()
        # Overdrafts are saved after every entry, so they are already up to date.  Load them after the replay
        # above, which would otherwise apply the same changes to them a second time.
        self.overdrafts.load(store.engine)

    @property
    def uncounted(self) -> list[Rule]:
        """The rules whose usage is incomplete."""
        return [rule for rule in self.table.in_order() if rule.cursor is not None]

    def size_of(self, key: bytes, packed: int) -> int:
        """Return the size of key and value at the packed revision ``packed``; 0 if ``packed`` is 0."""
        if not packed:
            return 0
        return self._sizes.get(packed) or len(key) + self._store.value_size(packed)

    def record(self, key: bytes, size_bytes: int, previous: int) -> None:
        """Count the latest change, which replaced the version ``previous``.  A deletion has the size 0."""
        self._unsaved_bytes += RECORD_COST_BYTES + size_bytes
        if self._overdraft_bytes_by_key and key in self._overdraft_bytes_by_key:
            self.overdrafts.add(key, min(size_bytes - self.size_of(key, previous), 0))
        rules = self.table.covering(key)
        if rules:
            if self.is_remote:
                self._count_remote(key, size_bytes)
            store = self._store
            if size_bytes and store.has_changes:  # no transaction is open at startup
                # Cache the size under the revision of the change that was just made.  ``store.room`` counts
                # the unused sub-revisions, so that change has the sub-revision ``MAX_SUB - store.room``.
                self._sizes.add(pack(store.read_revision, MAX_SUB - store.room, False), size_bytes)
            keys = (1 if size_bytes else 0) - (1 if previous else 0)
            size_bytes -= self.size_of(key, previous)
            for rule in rules:
                cursor = rule.cursor
                if cursor is None or key < cursor:
                    self._add(rule, key, keys, size_bytes)

    def _count_remote(self, key: bytes, size_bytes: int) -> None:
        for rule, prefix in self.table.limiting(key):
            if rule.rate and size_bytes:
                rule.remote_bytes[prefix] = rule.remote_bytes.get(prefix, 0) + size_bytes

    def count(self, rules: list[Rule], limit: int, batch: WriteBatch) -> Steps[None]:
        """Count up to ``limit`` more keys for these rules.  Use the rest to delete obsolete accounts."""
        for rule in rules:
            # Delete the old accounts first, because the new ones are stored under the same keys.
            if rule.pattern in self.obsolete:
                limit = yield from self._delete_obsolete(rule.pattern, limit, batch)
            while rule.cursor is not None and limit > 0:
                limit -= self._count_slice(rule, min(limit, RECORDS_PER_STEP), batch)
                yield from self._save(batch)
                yield None
        for pattern in sorted(self.obsolete):
            limit = yield from self._delete_obsolete(pattern, limit, batch)

    def _delete_obsolete(self, pattern: bytes, limit: int, batch: WriteBatch) -> Steps[int]:
        """Delete up to ``limit`` obsolete accounts, and return the rest of the limit.

        Members may delete them in different orders, but all finish with the same command.
        """
        accounts = self.obsolete[pattern]
        while accounts and limit > 0:
            prefix = accounts.popitem()[0]
            self.prefix_bytes -= len(prefix)
            batch.delete(_account_key(pattern, prefix))
            limit -= 1
            if limit % ITEMS_PER_STEP == 0:
                yield None
        if not accounts:
            del self.obsolete[pattern]
        return limit

    def _count_slice(self, rule: Rule, limit: int, batch: WriteBatch) -> int:
        start = rule.cursor or rule.base
        versions, last = self._store.index.slice(start, prefix_end(rule.base), limit)
        for key, packed in versions:
            self._add(rule, key, 1, self.size_of(key, packed))
        rule.cursor = None if last is None else last + b"\0"
        batch.put(_CURSOR_PREFIX + rule.pattern, rule.cursor or b"")
        return max(len(versions), 1)

    def forget(self, rules: list[Rule], batch: WriteBatch) -> Steps[None]:
        """Drop the usage of these rules.  Rules that stay in the table are counted again."""
        if not (self.is_on and rules):
            return
        yield from self._save(batch)
        for rule in rules:
            accounts = rule.reset()
            if accounts:
                self.obsolete[rule.pattern] = accounts
            batch.delete(_CURSOR_PREFIX + rule.pattern)
        if len(rules) == len(self.table.by_pattern):
            self.is_on = False
            batch.delete(USAGE_KEY)
            self.overdrafts.clear()
            yield from self.overdrafts.save(batch)

    def save_if_due(self, batch: WriteBatch) -> Steps[None] | None:
        """Call this after each entry while ``is_on``, and take the steps that it returns."""
        is_compacted = self._store.writer_compact_revision > self._saved_revision
        if is_compacted or self._unsaved_bytes > UNSAVED_BYTES:
            return self._save(batch)
        return self.overdrafts.save(batch) if self.overdrafts.unsaved else None

    def _add(self, rule: Rule, key: bytes, keys: int, size_bytes: int) -> None:
        account = rule.account_of(key)
        if account is None:
            prefix = rule.prefix_of(key)
            if prefix is None:
                return
            account = rule.accounts[prefix] = Account(prefix)
            self.prefix_bytes += len(prefix)
        account.keys += keys
        account.size_bytes += size_bytes
        if account.is_saved:
            account.is_saved = False
            self._unsaved_accounts.append((rule, account))

    def _save(self, batch: WriteBatch) -> Steps[None]:
        yield from self.overdrafts.save(batch)
        while self._unsaved_accounts:
            rule, account = self._unsaved_accounts.pop()
            account.is_saved = True
            key = _account_key(rule.pattern, account.prefix)
            if account.keys:
                batch.put(key, _ACCOUNT.pack(account.keys, account.size_bytes))
            else:
                batch.delete(key)
                rule.close_account(account)
                self.prefix_bytes -= len(account.prefix)
            if self._unsaved_accounts and len(self._unsaved_accounts) % ITEMS_PER_STEP == 0:
                yield None
        self._unsaved_bytes = 0
        self._saved_revision = self._store.writer_revision
        self.is_on = True
        batch.put(USAGE_KEY, self._saved_revision.to_bytes(8, "big"))

    def _load(self) -> None:
        engine = self._store.engine
        rules = self.table.by_pattern
        for key, value in engine.iterate(_CURSOR_PREFIX, prefix_end(_CURSOR_PREFIX)):
            rules[key[len(_CURSOR_PREFIX) :]].cursor = value or None
        start = len(_ACCOUNT_PREFIX) + 2
        for key, value in engine.iterate(_ACCOUNT_PREFIX, prefix_end(_ACCOUNT_PREFIX)):
            end = start + int.from_bytes(key[start - 2 : start], "big")
            account = Account(key[end:], *_ACCOUNT.unpack(value))
            self.prefix_bytes += len(account.prefix)
            rule = rules.get(key[start:end])
            if rule is None or rule.cursor == b"":
                self.obsolete.setdefault(key[start:end], {})[account.prefix] = account
            else:
                rule.accounts[account.prefix] = account

    def _count_unsaved_changes(self) -> None:
        store = self._store
        start = revision_key(self._saved_revision + 1, 0)
        for db_key, stub, whole_bytes in store.engine.stubs(start, REVISIONS_END):
            if not is_seal_key(db_key):
                key = key_of_record(stub)
                packed = parse_key(db_key)
                size_bytes = 0 if is_tombstone(packed) else len(key) + value_size(stub, whole_bytes)
                self.record(key, size_bytes, store.index.previous(key, packed))


def _account_key(pattern: bytes, prefix: bytes) -> bytes:
    return _ACCOUNT_PREFIX + len(pattern).to_bytes(2, "big") + pattern + prefix
