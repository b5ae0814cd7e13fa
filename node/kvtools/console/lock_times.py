"""Finds since when a lock is held or awaited, from the history of its queue.

A key's create revision tells when its owner began to wait.  It got the lock when the last older key was
deleted, which no key records.  So this searches for the first revision without an older key.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from kvclient._services.client import Client
from kvclient._services.history import NoHistoryError
from kvclient.errors import CompactedError, KvClientError
from kvclient.keys import prefix

from kvtools.console.messages import Json

__all__ = ["LockTimes", "Place"]


class Place(NamedTuple):
    name: bytes
    create_revision: int
    is_holder: bool


class LockTimes:
    """Remembers its answers, because the page asks each second, and compaction removes the evidence."""

    def __init__(self) -> None:
        self._known: dict[Place, Json] = {}

    async def of(self, client: Client, places: Sequence[Place], *, may_ask: bool) -> dict[Place, Json]:
        """Return the fields ``held_since``, ``since_s`` and ``is_earlier``, as far as they are known."""
        known = self._known = {place: self._known[place] for place in places if place in self._known}
        search = _Search(client)
        with suppress(KvClientError):  # The times are optional, and the next poll asks again.
            for place in places:
                if may_ask and place not in known:
                    known[place] = await search.since(place)
        return known


class _Search:
    def __init__(self, client: Client) -> None:
        self._client = client
        #: The highest revision that was found to be compacted.  It shortens the next searches.
        self._compacted = 0

    async def since(self, place: Place) -> Json:
        revision = await self._first_held(place) if place.is_holder else place.create_revision
        found: Json = {"held_since": revision} if place.is_holder else {}
        if revision > place.create_revision and revision - 1 <= self._compacted:
            found["is_earlier"] = True
        with suppress(NoHistoryError):
            if time := await self._client.history.time_of(revision):
                found["since_s"] = int(time.timestamp())
        return found

    async def _first_held(self, place: Place) -> int:
        """Return the first revision that can still be read and at which the place was the oldest."""
        low = max(place.create_revision, self._compacted + 1)
        if await self._was_first(place, low):
            return low
        high = (await self._client.range(place.name + b"/", count_only=True)).header.revision
        while high - low > 1:
            middle = (low + high) // 2
            low, high = (low, middle) if await self._was_first(place, middle) else (middle, high)
        return high

    async def _was_first(self, place: Place, revision: int) -> bool:
        try:
            older = await self._client.range(
                prefix(place.name + b"/"),
                revision=revision,
                max_create_revision=place.create_revision - 1,
                limit=1,
                keys_only=True,
            )
        except CompactedError:
            self._compacted = max(self._compacted, revision)
            return False
        return not older.kvs
