"""Compares an earlier state of a prefix with the present one, and decides what happens to each key."""

import asyncio
from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import aclosing
from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple

from kvclient._services.client import Client
from kvnode.pb.kv_pb2 import KeyValue

from kvtools.backup.rollback.sources import read_prefix
from kvtools.backup.rollback.spool import batched

__all__ = ["WRITES", "Mode", "Outcome", "Step", "check_leases", "decide", "plan"]


class Mode(Enum):
    #: Put back the missing keys.
    UNDELETE = auto()
    #: Also put back the old values of keys that exist.
    OVERWRITE = auto()
    #: Also put back their old leases, and remove newer keys.
    ROLLBACK = auto()
    #: Write the keys of a file.  Keys that exist keep their leases.
    IMPORT = auto()
    #: Also remove the keys that the file doesn't have.  Keys with a lease stay: they belong to a program.
    PRUNE = auto()


class Outcome(StrEnum):
    """What happens to a key.  Only the first three write it."""

    MISSING = "missing"
    OVERWRITTEN = "overwrite"
    REMOVED = "remove"
    UNCHANGED = "unchanged"
    #: Somebody else has changed the key, so it is left alone.
    CHANGED = "changed"
    #: The key is skipped, because without its lease it would never expire.
    LEASE_ENDED = "lease-ended"
    REFUSED = "refused"


WRITES: Final = frozenset({Outcome.MISSING, Outcome.OVERWRITTEN, Outcome.REMOVED})


class Step(NamedTuple):
    """What happens to one key.  The value and the lease are the old ones, unless the key is removed."""

    outcome: Outcome
    key: bytes
    value: bytes
    lease_id: int
    #: The key's mod revision when it was compared; 0 if it was missing.
    seen_revision: int = 0
    #: The value that gets overwritten.
    seen_value: bytes = b""
    #: A remark for the user: why the write was refused, what is unknown about a changed key, or how its lease
    #: is affected.
    reason: str = ""

    @property
    def keeps_newer_value(self) -> bool:
        """Whether the key keeps its current, different value because its old lease has ended."""
        return (
            self.outcome is Outcome.LEASE_ENDED and self.seen_revision > 0 and self.seen_value != self.value
        )

    @property
    def makes_room(self) -> bool:
        """Whether the write lowers quota usage, by deleting the key or shrinking its value."""
        shrinks = self.outcome is Outcome.OVERWRITTEN and len(self.value) < len(self.seen_value)
        return shrinks or self.outcome is Outcome.REMOVED

    def size_bytes(self) -> int:
        """Return the step's size.  The key counts twice, because a transaction compares and writes it."""
        return 2 * len(self.key) + len(self.value) + len(self.seen_value)


async def plan(
    client: Client, prefix: bytes, past: Iterator[KeyValue], revision: int, mode: Mode
) -> AsyncGenerator[list[Step], None]:
    """Yield the steps from the cluster's state at ``revision`` back to ``past``, in key order."""
    join = _MergeJoin(past, mode)
    async with aclosing(read_prefix(client, prefix, revision)) as pages:
        async for page in pages:
            for batch in batched(join.steps(page.kvs), Step.size_bytes):
                yield await check_leases(client, batch)
    for batch in batched(join.missing(), Step.size_bytes):
        yield await check_leases(client, batch)


def decide(old: KeyValue, current: KeyValue | None, mode: Mode) -> Step:
    """Return the step for a key of the earlier state, assuming that its lease still exists."""
    value = old.value
    if current is None:
        return Step(Outcome.MISSING, old.key, value, old.lease, reason=_lease_text(old.lease, 0, mode))
    if current.value == value and (current.lease == old.lease or mode is not Mode.ROLLBACK):
        return Step(Outcome.UNCHANGED, old.key, value, old.lease)
    if mode is Mode.UNDELETE:
        return Step(Outcome.CHANGED, old.key, value, old.lease)
    lease_id = current.lease if mode in (Mode.IMPORT, Mode.PRUNE) else old.lease
    reason = _lease_text(lease_id, current.lease, mode)
    return Step(Outcome.OVERWRITTEN, old.key, value, lease_id, current.mod_revision, current.value, reason)


def _lease_text(wanted_id: int, present_id: int, mode: Mode) -> str:
    if mode is not Mode.ROLLBACK or wanted_id == present_id:
        return ""
    if not wanted_id:
        return f"loses lease {present_id:x}, and will not expire"
    return f"will expire with lease {wanted_id:x}" + f" instead of {present_id:x}" * bool(present_id)


async def check_leases(client: Client, steps: list[Step]) -> list[Step]:
    """Return the steps, with LEASE_ENDED for the puts whose lease is gone."""
    puts = (Outcome.MISSING, Outcome.OVERWRITTEN)
    if not (ids := list({step.lease_id for step in steps if step.lease_id and step.outcome in puts})):
        return steps
    leases = await asyncio.gather(*map(client.lease.time_to_live, ids))
    ended = {lease_id for lease_id, lease in zip(ids, leases, strict=True) if not lease.grantedTTL}
    return [
        step._replace(outcome=Outcome.LEASE_ENDED, reason="stays as it is now" * bool(step.seen_revision))
        if step.lease_id in ended and step.outcome in puts
        else step
        for step in steps
    ]


class _MergeJoin:
    """Walks the old pairs in step with the present ones."""

    def __init__(self, past: Iterator[KeyValue], mode: Mode) -> None:
        self._past = past
        self._mode = mode
        self._old = next(past, None)

    def steps(self, present: Iterable[KeyValue]) -> Iterator[Step]:
        for current in present:
            key = current.key
            if self._old is not None and self._old.key < key:
                yield from self.missing(before=key)
            if self._old is not None and self._old.key == key:
                yield decide(self._old, current, self._mode)
                self._old = next(self._past, None)
            elif self._mode is Mode.ROLLBACK or (self._mode is Mode.PRUNE and not current.lease):
                reason = f"has lease {current.lease:x}" if current.lease else ""
                yield Step(
                    Outcome.REMOVED, key, current.value, current.lease, current.mod_revision, reason=reason
                )

    def missing(self, before: bytes | None = None) -> Iterator[Step]:
        while self._old is not None and (before is None or self._old.key < before):
            yield decide(self._old, None, self._mode)
            self._old = next(self._past, None)
