"""Applies the commands that change the rules of quotas, or count keys for them.

A rule limits the keys under a prefix.  The ``Ledger`` tracks the usage under each rule.
"""

from collections.abc import Callable
from typing import Final, TypeAlias

from google.protobuf.message import Message

from kvnode.apply.commands import CommandKind, parse
from kvnode.apply.errors import InvalidQuotaError, MalformedCommandError
from kvnode.apply.history import History
from kvnode.apply.quotas.ledger import RULES_KEY, Ledger
from kvnode.apply.quotas.rules import MAX_RULES, Rule, check_rule
from kvnode.base.steps import Steps
from kvnode.mvcc.store import Store
from kvnode.pb import quota_pb2 as pb
from kvnode.pb.rpc_pb2 import ResponseHeader
from kvnode.storage.engine import WriteBatch

__all__ = ["QUOTA_CHANGE_KINDS", "QuotaCommands", "QuotaHandler"]

#: A handler raises a ``KvError`` only in its first step, before it changes anything.
QuotaHandler: TypeAlias = Callable[[bytes, WriteBatch], Steps[Message]]

QUOTA_CHANGE_KINDS: Final = (CommandKind.QUOTA_SET, CommandKind.QUOTA_DELETE)
#: A new rule has to count the keys that already exist under its prefix.  QUOTA_SET counts up to this many
#: itself, so a small prefix has its exact usage at once.  Later QUOTA_COUNT commands count the rest.  The
#: usage is replicated state, so this number must be the same on all members.
FIRST_KEYS = 1000


class QuotaCommands:
    def __init__(self, store: Store, ledger: Ledger, history: History) -> None:
        self._store = store
        self._history = history
        self.ledger = ledger

    def handlers(self) -> dict[int, QuotaHandler]:
        return {
            CommandKind.QUOTA_SET: self._set,
            CommandKind.QUOTA_DELETE: self._delete,
            CommandKind.QUOTA_COUNT: self._count,
        }

    def replace(self, data: bytes, batch: WriteBatch) -> Steps[None]:
        """Replace all rules with the encoded ``QuotaRules`` of the cluster that this one replicates."""
        source = parse(pb.QuotaRules, data)
        for message in source.rules:
            check_rule(message)
        source_patterns = {message.prefix for message in source.rules}
        if not (len(source_patterns) == len(source.rules) <= MAX_RULES and 0 <= source.version < 1 << 62):
            raise MalformedCommandError("quotas that no cluster can have")
        if source != self.ledger.stored_rules:
            removed_rules = [
                rule for rule in self.ledger.table.in_order() if rule.pattern not in source_patterns
            ]
            yield from self._remove(removed_rules, batch)
            for message in source.rules:
                self._put(message)
            self._store_rules(source, batch)

    def _set(self, payload: bytes, batch: WriteBatch) -> Steps[Message]:
        message = parse(pb.QuotaSetRequest, payload).rule
        rules = self.ledger.table.by_pattern
        message.DiscardUnknownFields()
        check_rule(message)
        old_rule = rules.get(message.prefix)
        if old_rule is None and len(rules) >= MAX_RULES:
            raise InvalidQuotaError(f'there are {MAX_RULES} rules already; one like "/apps/*/" covers many')
        if old_rule is None or old_rule.message != message:
            self._put(message)
            self._save_new_version(batch)
            yield from self.ledger.count([rules[message.prefix]], FIRST_KEYS, batch)
        return pb.QuotaSetResponse(header=self._header())

    def _delete(self, payload: bytes, batch: WriteBatch) -> Steps[Message]:
        rule = self.ledger.table.by_pattern.get(parse(pb.QuotaDeleteRequest, payload).prefix)
        if rule is not None:
            yield from self._remove([rule], batch)
            self._save_new_version(batch)
            yield from self.ledger.count([], FIRST_KEYS, batch)  # counts nothing; deletes the stored usage
        return pb.QuotaDeleteResponse(header=self._header(), deleted=rule is not None)

    def _count(self, payload: bytes, batch: WriteBatch) -> Steps[Message]:
        if not payload.isdigit() or len(payload) > 6:
            raise MalformedCommandError("not a number of keys")
        yield from self.ledger.count(self.ledger.uncounted, int(payload), batch)
        return self._header()

    def _put(self, message: pb.QuotaRule) -> None:
        if (rule := self.ledger.table.by_pattern.get(message.prefix)) is None:
            self.ledger.table.add(Rule(message))
        else:
            rule.set_limits(message)

    def _remove(self, rules: list[Rule], batch: WriteBatch) -> Steps[None]:
        yield from self.ledger.forget(rules, batch)
        for rule in rules:
            self.ledger.table.remove(rule)

    def _save_new_version(self, batch: WriteBatch) -> None:
        rules = pb.QuotaRules(
            rules=[rule.message for rule in self.ledger.table.in_order()],
            version=self.ledger.stored_rules.version + 1,
            revision=self._store.writer_revision,
            time_ms=self._history.times.time_ms,
        )
        self._store_rules(rules, batch)

    def _store_rules(self, rules: pb.QuotaRules, batch: WriteBatch) -> None:
        self.ledger.stored_rules = rules
        self.ledger.has_rates = any(rule.rate for rule in self.ledger.table.by_pattern.values())
        batch.put(RULES_KEY, rules.SerializeToString())

    def _header(self) -> ResponseHeader:
        return ResponseHeader(revision=self._store.writer_revision)
