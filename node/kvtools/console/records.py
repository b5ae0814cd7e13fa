"""The calls about one key: its record, its value, its history and the differences in it."""

import asyncio
import base64
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvclient.errors import CompactedError, KvClientError
from kvnode.pb import kv_pb2

from kvtools.console.differences import compare
from kvtools.console.messages import Answers, Json, RefusedError, hex_id
from kvtools.console.store import Store
from kvtools.console.values import View, as_plain_text, is_secret, show

__all__ = ["difference", "earlier_deletion", "history", "raw", "record", "value"]

_HISTORY_PAGE: Final = 25
_REPORT_EVERY_S: Final = 0.3


def _metadata(pair: kv_pb2.KeyValue) -> Json:
    return {
        "revision": pair.mod_revision,
        "created": pair.create_revision,
        "version": pair.version,
        "lease": hex_id(pair.lease),
        "size": len(pair.value),
    }


async def _record_at(store: Store, key: bytes, revision: int) -> kv_pb2.KeyValue | None:
    """Return the key's record at ``revision``.  Raises CompactedError if it is gone."""
    try:
        return next(iter((await store.get(key, revision)).kvs), None)
    except CompactedError:
        # The record may have survived the compaction.  For example, a key written at revision 5 and compacted
        # at 10 can't be read at 5, but a read at 10 returns the same record.  So try the latest revision, and
        # then the compact revision.
        found = (await store.get(key)).kvs
        if not found or found[0].mod_revision > revision:
            found = (await store.get(key, await _compact_revision(store, key))).kvs
        if not found or found[0].mod_revision > revision:
            raise
        return found[0]


async def _value_at(store: Store, key: bytes, revision: int) -> bytes:
    pair = await _record_at(store, key, revision)
    if pair is None:
        raise RefusedError(f"the key doesn't exist at revision {revision}")
    return pair.value


async def _compact_revision(store: Store, key: bytes) -> int:
    """Return the compact revision.  Only the error of a watch reports it, so watch from revision 1."""
    try:
        async with store.client.watch(key, start_revision=1, require_leader=False) as watcher:
            await anext(watcher)
    except CompactedError as error:
        return error.compact_revision or 0
    return 0


async def record(store: Store, key: bytes) -> Answers:
    """Answer with the key's current record, and again whenever it changes.

    If the key doesn't exist, a further answer has the revision of its deletion, unless that is compacted.
    """
    response = await store.get(key)
    start = response.header.revision + 1
    yield {"record": _metadata(response.kvs[0]) if response.kvs else None}
    async with store.client.watch(key, start_revision=start, require_leader=False) as watcher:
        latest: asyncio.Queue[kv_pb2.Event] = asyncio.Queue(1)

        newest = 0

        def note(event: kv_pb2.Event) -> None:
            nonlocal newest
            if event.kv.mod_revision > newest:
                newest = event.kv.mod_revision
                if latest.full():
                    latest.get_nowait()
                latest.put_nowait(event)

        async def collect() -> None:
            async for batch in watcher:
                if batch.events:
                    note(batch.events[-1])

        collecting = asyncio.create_task(collect())
        looking_back = None if response.kvs else asyncio.create_task(_find_deletions(store, key, note))
        try:
            while not (await asyncio.wait([collecting], timeout=_REPORT_EVERY_S))[0]:
                if latest.full():
                    event = latest.get_nowait()
                    is_put = event.type == kv_pb2.Event.PUT
                    yield {
                        "record": _metadata(event.kv) if is_put else None,
                        "revision": event.kv.mod_revision,
                    }
            collecting.result()
        finally:
            collecting.cancel()
            if looking_back:
                looking_back.cancel()


async def _find_deletions(store: Store, key: bytes, note: Callable[[kv_pb2.Event], None]) -> None:
    """Pass on the key's deletions, from the oldest revision on.  Only a watch finds them."""
    start = 1
    with suppress(KvClientError):  # The other watch reports the failure.
        while True:
            try:
                async with store.client.watch(
                    key, start_revision=start, no_puts=True, require_leader=False
                ) as past:
                    async for batch in past:
                        if batch.events:
                            note(batch.events[-1])
                return
            except CompactedError as error:
                start = max(error.compact_revision or 0, start + 1)


async def value(
    store: Store,
    key: bytes,
    revision: int,
    form: str = "",
    reveals: bool = False,
    has_managed_fields: bool = False,
    is_whole: bool = False,
) -> Answers:
    """Answer with the value as text."""
    data = await _value_at(store, key, revision)
    yield await asyncio.to_thread(show, key, data, View(form, reveals, has_managed_fields, is_whole))


async def raw(store: Store, key: bytes, revision: int, reveals: bool = False) -> Answers:
    """Answer with the exact bytes, to download or edit, unless they are masked."""
    data = await _value_at(store, key, revision)
    if not reveals and is_secret(key, data):
        yield {"is_masked": True}
        return
    yield {"base64": base64.b64encode(data).decode(), "is_text": as_plain_text(data) is not None}


async def history(store: Store, key: bytes, revision: int = 0) -> Answers:
    """Answer with the versions up to ``revision``, newest first, and with the reason why the list ends."""
    versions: list[Json] = []
    end = "more"
    try:
        while end == "more" and len(versions) < _HISTORY_PAGE:
            pair = await _record_at(store, key, revision)
            versions += [_metadata(pair)] if pair else []
            if pair is None or pair.version == 1:
                end = "created"
            else:
                revision = pair.mod_revision - 1
    except CompactedError:
        end = "compacted"
    if store.has_quorum:
        await _add_times(store, versions)
    yield {"versions": versions, "end": end}


async def earlier_deletion(store: Store, key: bytes, created: int) -> Answers:
    """Answer with the revision of the key's last deletion before ``created``; 0 if the cluster has none.

    The watch includes puts, because only the event at ``created`` shows that it has come far enough.
    """
    start, deleted = 1, 0
    while start < created:
        try:
            async with store.client.watch(key, start_revision=start, require_leader=False) as past:
                async for batch in past:
                    for event in batch.events:
                        if event.kv.mod_revision >= created:
                            yield {"revision": deleted}
                            return
                        # The versions before a deletion at the compact revision are gone.
                        if event.type == kv_pb2.Event.DELETE and event.kv.mod_revision > start:
                            deleted = event.kv.mod_revision
            break
        except CompactedError as error:
            start, deleted = max(error.compact_revision or 0, start + 1), 0
    yield {"revision": 0}


async def _add_times(store: Store, versions: list[Json]) -> None:
    with suppress(KvClientError):  # the times are optional, and etcd records none
        for version in versions:
            if written := await store.client.history.time_of(version["revision"]):
                version["time_s"] = int(written.timestamp())


async def difference(store: Store, key: bytes, old: int, new: int, reveals: bool = False) -> Answers:
    """Answer with the changed lines between two revisions.  ``old`` 0 compares with an empty value."""
    before = await _value_at(store, key, old) if old else b""
    after = await _value_at(store, key, new)
    yield await asyncio.to_thread(compare, key, before, after, reveals=reveals)
