"""Continuously copies one cluster's keys to another cluster."""

from collections.abc import Callable, Iterable, Sequence
from itertools import groupby
from typing import Final, Literal, get_args

from kvnode.pb import kv_pb2, rpc_pb2

from kvclient._base.arguments import one_of
from kvclient._services.client import BaseClient
from kvclient.keys import as_bytes, as_text, prefix
from kvclient.txn import op_delete, op_put

__all__ = ["ExtraKeys", "Mirror"]

ExtraKeys = Literal["refuse", "keep", "delete"]

#: Size of the largest transaction, unless one value is larger.  Servers refuse more than 1.5 MiB by default.
_MAX_BYTES: Final = 2**20


class Mirror:
    """Copies keys and values, but not leases and revisions.

        await Mirror(source, destination, key_prefix="settings/").run()

    Args:
        source: the cluster to read from.
        destination: the cluster to write to.  Its keys outside the prefix are not changed.
        key_prefix: the prefix of the keys to copy; empty for all keys.
        destination_prefix: replaces ``key_prefix`` at the destination.
        start_revision: copy only changes from this revision on.  0 means all existing keys, then changes.
        max_operations: the maximum per transaction at the destination.
        extra_keys: what to do at the start with keys that only the copy has, such as those that the source
            has deleted since an earlier run.  With "refuse", `run` raises ValueError.
    """

    def __init__(
        self,
        source: BaseClient,
        destination: BaseClient,
        *,
        key_prefix: str | bytes = b"",
        destination_prefix: str | bytes | None = None,
        start_revision: int = 0,
        max_operations: int = 128,
        extra_keys: ExtraKeys = "refuse",
    ) -> None:
        if max_operations < 1:
            raise ValueError(f"max_operations must be 1 or more, got {max_operations}")
        self._extra_keys = one_of("extra_keys", extra_keys, {name: name for name in get_args(ExtraKeys)})
        self._source = source
        self._destination = destination
        self._prefix = as_bytes(key_prefix)
        self._destination_prefix = (
            self._prefix if destination_prefix is None else as_bytes(destination_prefix)
        )
        if extra_keys == "delete" and self._prefix and not self._destination_prefix:
            raise ValueError("without a prefix, all of the destination's other keys would be deleted")
        self._next_revision = start_revision
        self._max_operations = max_operations
        self._keys = prefix(self._prefix)
        self.copied = 0
        """Keys written or deleted so far."""

    async def run(self, *, on_base: Callable[[int], None] | None = None) -> None:
        """Copy until cancelled.

        Args:
            on_base: called once, after the existing keys were copied, with their number.

        Raises:
            CompactedError: the next changes were compacted before they could be copied.
            KvClientError: a write failed.
        """
        if self._next_revision <= 0:
            await self._copy_existing_keys()
            if on_base is not None:
                on_base(self.copied)
        async with self._source.watch_batches(self._keys, start_revision=self._next_revision) as watcher:
            async for batch in watcher:
                await self._copy_events(batch.events)

    async def _copy_existing_keys(self) -> None:
        revision = (await self._source.range(self._keys.key, count_only=True)).header.revision
        if self._extra_keys != "keep" and (extra := await self._extra(revision)):
            if self._extra_keys == "refuse":
                text = f"keys that only the copy has: {len(extra)}, such as {as_text(min(extra))!r}"
                raise ValueError(f"{text}. Choose to keep or to delete them")
            await self._write(map(op_delete, sorted(extra)))
        self._next_revision = revision + 1
        async for page in self._source.pages(self._keys, revision=revision):
            await self._write(op_put(self._destination_key(kv.key), kv.value) for kv in page.kvs)

    async def _extra(self, revision: int) -> set[bytes]:
        pages = self._destination.pages(prefix(self._destination_prefix), keys_only=True)
        if keys := {kv.key async for page in pages for kv in page.kvs}:
            async for page in self._source.pages(self._keys, revision=revision, keys_only=True):
                keys -= {self._destination_key(kv.key) for kv in page.kvs}
        return keys

    async def _copy_events(self, events: Sequence[kv_pb2.Event]) -> None:
        """Copy each revision in one transaction, or in several if it is too large."""
        for _, same_revision in groupby(events, lambda event: event.kv.mod_revision):
            await self._write(map(self._operation, same_revision))

    def _operation(self, event: kv_pb2.Event) -> rpc_pb2.RequestOp:
        key = self._destination_key(event.kv.key)
        return op_delete(key) if event.type == kv_pb2.Event.DELETE else op_put(key, event.kv.value)

    async def _write(self, operations: Iterable[rpc_pb2.RequestOp]) -> None:
        """Write in one transaction, or in several if it would be too large."""
        batch: list[rpc_pb2.RequestOp] = []
        size = 0
        for operation in operations:
            added = operation.ByteSize()
            if batch and (len(batch) == self._max_operations or size + added > _MAX_BYTES):
                await self._send(batch)
                batch = []
                size = 0
            batch.append(operation)
            size += added
        if batch:
            await self._send(batch)

    async def _send(self, operations: Sequence[rpc_pb2.RequestOp]) -> None:
        await self._destination._txn(success=operations)
        self.copied += len(operations)

    def _destination_key(self, key: bytes) -> bytes:
        return self._destination_prefix + key[len(self._prefix) :]
