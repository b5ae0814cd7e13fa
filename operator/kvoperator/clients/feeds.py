"""Cached copies of one type of Kubernetes objects, like an informer in client-go.

A `WatchedFeed` runs its own watch. A `HandledFeed` gets its events from kopf.

A watch lags the operator's own writes. So a feed also stores the responses to those writes, and keeps
whichever copy has the higher resourceVersion. After a deletion or a failed write, it reads the object again.
"""

import asyncio
import logging
import random
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from kvnode.backoff import Backoff

from kvoperator.clients.intake import IDENTITY, size_of, whole
from kvoperator.clients.kube import (
    CLAIMS,
    NAMESPACES,
    SECRETS,
    Labels,
    Manifest,
    ResourceType,
    WatchableApi,
    has_labels,
    stem_of,
)
from kvoperator.errors import (
    KubeError,
    KubeNotFoundError,
    KubeRefusedError,
    KubeUnavailableError,
)
from kvoperator.model.names import OPERATED_LABELS
from kvoperator.model.reading import EXCESS

__all__ = ["Feed", "HandledFeed", "Key", "OptionalFeed", "WatchedFeed", "key_of"]

logger = logging.getLogger(__name__)

_PAUSE_S: Final = 0.2
_MAX_PAUSE_S: Final = 30.0
"""The pause between watches is `_PAUSE_S` after a normal end. It doubles with each error, up to this
limit."""

_REMEMBERED_DELETIONS: Final = 1000
"""How many deleted uids a feed remembers: far more than the operator deletes while a watch lags."""

_MAX_SECRET_BYTES: Final = 64 << 10
"""Larger Secrets aren't kept. Any team can put the operator's label on its own."""

Key = tuple[str, str]
"""Namespace and name."""


@dataclass(frozen=True, slots=True, eq=False)
class _Stale:
    deleted_uid: str
    """The object that the request should have deleted; empty after other requests."""


class _Objects(dict[Key, Manifest]):
    """Objects by key, with indexes that find those of a namespace, or the pods or claims of a StatefulSet."""

    def __init__(self, objects: Mapping[Key, Manifest]) -> None:
        super().__init__(objects)
        self._by_stem: dict[Key, dict[Key, None]] = {}
        for key in objects:
            self._add(key)

    def _add(self, key: Key) -> None:
        for group in _groups_of(key):
            self._by_stem.setdefault(group, {})[key] = None

    def __setitem__(self, key: Key, obj: Manifest) -> None:
        super().__setitem__(key, obj)
        self._add(key)

    def remove(self, key: Key) -> None:
        if key in self:
            super().__delitem__(key)
            for group in _groups_of(key):
                del self._by_stem[group][key]
                if not self._by_stem[group]:
                    del self._by_stem[group]

    def keys_of(self, namespace: str, stem: str) -> Iterable[Key]:
        """The keys in a namespace. With a stem, only those with names like ``stem-0``."""
        return self._by_stem.get((namespace, stem), ())


def _groups_of(key: Key) -> set[Key]:
    return {(key[0], ""), (key[0], stem_of(key[1]))}


class Feed:
    """The objects of one type, in one namespace or in all."""

    def __init__(
        self,
        kube: WatchableApi,
        resource: ResourceType,
        namespace: str | None,
        on_change: Callable[[ResourceType, Manifest], None],
        labels: Labels | None = None,
    ) -> None:
        self.is_complete = False
        """The objects were listed, and no event since then is missing."""
        self.was_listed = asyncio.Event()
        self.was_answered = asyncio.Event()
        """The API server has listed the objects, or refused to."""
        self.labels = labels or {}
        self._list_error = ""
        """Why the API server refused to list the objects."""
        self._kube = kube
        self._resource = resource
        self._namespace = namespace
        self._on_change = on_change
        self._objects = _Objects({})
        self._version = 0
        """All events up to this version have arrived."""
        self._stale: dict[Key, _Stale] = {}
        """Objects that a failed request or a deletion may have changed. The next read asks the API server."""
        self._deleted_uids: deque[str] = deque(maxlen=_REMEMBERED_DELETIONS)
        """The uids of objects that are gone. The watch may still report earlier changes of them."""

    @property
    def is_refused(self) -> bool:
        return bool(self._list_error)

    async def get(self, key: Key) -> Manifest | None:
        await self._refresh([key])
        cached = self._objects.get(key)
        if cached is not None and "kind" not in cached:  # `_trim` has kept only its identity
            return await self._kube.get(self._resource, *key)
        return cached and whole(cached)

    async def list(self, namespace: str, labels: Labels, stem: str) -> list[Manifest]:
        await self._refresh(
            [key for key in self._stale if key[0] == namespace and (not stem or stem_of(key[1]) == stem)]
        )
        objects = (self._objects[key] for key in self._objects.keys_of(namespace, stem))
        return [whole(obj) for obj in objects if has_labels(obj, labels)]

    def known(self) -> tuple[Manifest, ...]:
        return tuple(self._objects.values())

    def last_known(self, namespace: str, name: str) -> Manifest | None:
        return self._objects.get((namespace, name))

    def known_in(self, namespace: str) -> tuple[Manifest, ...]:
        return tuple(self._objects[key] for key in self._objects.keys_of(namespace, ""))

    def report_all(self) -> None:
        for obj in self.known():
            self._report(obj)

    def _report(self, obj: Manifest) -> None:
        try:
            self._on_change(self._resource, obj)
        except Exception:  # one object's fault must not end the watch on all
            details = {"type": self._resource.kind, "object": "/".join(key_of(obj))}
            logger.exception("could not handle a change of an object", extra=details)

    def learn(self, obj: Manifest) -> None:
        """Store an object that the API server returned to a request."""
        key = key_of(obj)
        version = _version(obj)
        # Ignore a response that the watch has overtaken. The watch may already have reported the object's
        # deletion, and storing the response would bring the object back.
        if (
            version > max(self._version, _version(self._objects.get(key)))
            and _uid(obj) not in self._deleted_uids
        ):
            if has_labels(obj, self.labels):
                self._objects[key] = _trim(obj)
            else:
                self._objects.remove(key)  # the watch doesn't report it, so a copy would never change

    def mark_stale(self, key: Key, deleted_uid: str = "") -> None:
        """Ask the API server for this object before it is used again."""
        self._stale[key] = _Stale(deleted_uid)

    async def _refresh(self, keys: Iterable[Key]) -> None:
        if not self.was_listed.is_set():
            if self._list_error:
                raise KubeRefusedError(self._list_error, code=403)
            raise KubeUnavailableError(f"{self._resource.plural} were not listed yet", code=0)
        for key in keys:
            stale = self._stale.get(key)
            if stale is None:
                continue  # another pass may have read the object in the meantime
            gone_uids = {stale.deleted_uid, _uid(self._objects.get(key))}
            live = await self._kube.get(self._resource, *key)
            if live is not None:
                self.learn(live)
            gone_uids -= {"", _uid(live)}
            self._deleted_uids.extend(gone_uids)
            if _uid(self._objects.get(key)) in gone_uids:
                self._objects.remove(key)
            if self._stale.get(key) is stale:
                del self._stale[key]

    async def relist(self) -> None:
        """Replace the copies, and report the differences. Raises KubeError."""
        deleted_before_list = set(self._deleted_uids)
        objects_before_list = dict(self._objects)
        try:
            items, version = await self._kube.list_all(self._resource, self._namespace, self.labels, _trim)
        except (KubeRefusedError, KubeNotFoundError) as error:
            self._list_error = str(error)
            self.is_complete = False
            self.was_answered.set()
            raise
        # These objects were gone before the list was made, so neither it nor later events show them.
        self._deleted_uids = deque(
            (uid for uid in self._deleted_uids if uid not in deleted_before_list), _REMEMBERED_DELETIONS
        )
        listed = {key_of(obj): obj for obj in items if _uid(obj) not in self._deleted_uids}
        before = self._objects
        # The operator may have written objects while the list request was in flight. Keep those copies if
        # they are newer than the list. A copy from before the request can have a higher version too, but only
        # if Kubernetes was restored from a backup, so drop such a copy.
        listed |= {
            key: obj
            for key, obj in before.items()
            if _version(obj) > version and obj is not objects_before_list.get(key)
        }
        self._objects = _Objects(listed)
        self._version = version
        self.is_complete = True
        self._list_error = ""
        self.was_listed.set()
        self.was_answered.set()
        for key in before.keys() | listed.keys():
            self._notify(before.get(key), listed.get(key))

    def _update(self, obj: Manifest, *, is_deleted: bool) -> None:
        key = key_of(obj)
        uid = _uid(obj)
        version = _version(obj)
        before = self._objects.get(key)
        if is_deleted:
            if version >= _version(before):
                self._objects.remove(key)
                self._notify(before, None)
        elif version > _version(before) and uid not in self._deleted_uids:
            self._objects[key] = _trim(obj)
            self._notify(before, self._objects[key])

    def _notify(self, before: Manifest | None, after: Manifest | None) -> None:
        if before is None or after is None or _content(before) != _content(after):
            for obj in (before, after):
                if obj is not None:
                    self._report(obj)


class WatchedFeed(Feed):
    """A feed with its own watch."""

    async def run(self, on_list: Callable[[], None]) -> None:
        """Keep the copies up to date until cancelled."""
        backoff = Backoff(_PAUSE_S, _MAX_PAUSE_S)
        while True:
            try:
                await self.follow(on_list)
                (backoff.grow if self.is_refused else backoff.reset)()
            except KubeError as error:
                backoff.grow()
                logger.warning("watch failed", extra={"type": self._resource.plural, "error": str(error)})
            except Exception:
                self.is_complete = False
                backoff.grow()
                logger.exception(
                    "watch failed with an unexpected error", extra={"type": self._resource.plural}
                )
            # Many feeds fail at once when the API server restarts. They must not all come back at once.
            await asyncio.sleep(backoff.pause_s * random.uniform(0.5, 1.0))

    async def follow(self, on_list: Callable[[], None] = lambda: None) -> None:
        """List the objects if events are missing, then watch them until the watch ends.

        Raises:
            KubeError: the watch or the list failed.
        """
        if not self.is_complete:
            await self.relist()
            on_list()
        try:
            async for event in self._kube.watch(self._resource, self._namespace, self.labels, self._version):
                self._version = _version(event["object"])
                if event["type"] != "BOOKMARK":
                    self._update(event["object"], is_deleted=event["type"] == "DELETED")
        except KubeError as error:
            # List again after every error. 410 Gone says that events were missed. Any other error may mean
            # that Kubernetes was restored from a backup. The API server would then accept a watch from our
            # resourceVersion, which it hasn't reached yet, and send no events.
            self.is_complete = False
            if error.code != 410:
                raise


class OptionalFeed(WatchedFeed):
    """A feed that only saves requests. The operator's roles need not allow it."""

    @property
    def is_usable(self) -> bool:
        return self.was_listed.is_set() and not self.is_refused

    async def relist(self) -> None:
        """Every failure counts as a refusal: a busy API server may turn lists away, but serve other reads."""
        try:
            await super().relist()
        except KubeError as error:
            self.was_answered.set()
            raise KubeRefusedError(str(error), code=error.code) from error

    async def follow(self, on_list: Callable[[], None] = lambda: None) -> None:
        was_refused = self.is_refused
        try:
            await super().follow()
        except KubeRefusedError as error:
            self._list_error = str(error)
            if not was_refused:
                details = {"type": self._resource.plural, "error": str(error)}
                logger.info("can't watch this type; will poll it", extra=details)


class HandledFeed(Feed):
    """A feed whose events come from a kopf handler. Only events for the same uid arrive in order."""

    _handled_version = 0
    """The highest version that the handler has seen."""
    _listed_version = 0
    """The highest version of an object in the last list."""
    # True if a list had a lower resourceVersion than seen before, as after a restore of Kubernetes.
    _was_rewound = False

    @property
    def has_missed_events(self) -> bool:
        """Whether kopf's watch lags the last list, or is stuck at a version from before a restore."""
        return self._was_rewound or self._handled_version < self._listed_version

    def begin_watch(self) -> None:
        self._handled_version, self._was_rewound = 0, False

    def learn(self, obj: Manifest) -> None:
        """Store the object and call ``on_change``, unless only its status has changed.

        Its watch event will be ignored as already known, but the object may need a pass. It may be a
        KVSnapshot that a cluster's pass has created, or somebody may have just edited it.
        """
        before = self._objects.get(key_of(obj))
        super().learn(obj)
        after = self._objects.get(key_of(obj))
        self._notify(*(state and {**state, "status": {}} for state in (before, after)))

    def handle(self, obj: Manifest, *, is_deleted: bool) -> None:
        self._handled_version = max(self._handled_version, _version(obj))
        if _version(obj) > self._version:
            if is_deleted:
                self._deleted_uids.append(_uid(obj))
            self._update(obj, is_deleted=is_deleted)

    async def relist(self) -> None:
        known_version = max(self._handled_version, self._version)
        await super().relist()
        self._was_rewound |= self._version < known_version
        self._listed_version = max(map(_version, self._objects.values()), default=0)


def key_of(obj: Manifest) -> Key:
    return obj["metadata"].get("namespace", ""), obj["metadata"]["name"]


def _uid(obj: Manifest | None) -> str:
    return str(obj["metadata"]["uid"]) if obj is not None else ""


def _version(obj: Manifest | None) -> int:
    """The resourceVersion as a number. Kubernetes allows comparing versions of the same type."""
    return int(obj["metadata"]["resourceVersion"]) if obj is not None else 0


def _trim(obj: Manifest) -> Manifest:
    """What the cache keeps of an object that `clients.intake` has admitted."""
    kind, metadata = obj.get("kind"), obj["metadata"]
    if kind == NAMESPACES.kind and EXCESS not in obj:
        return {
            "kind": kind,
            "metadata": {key: metadata[key] for key in (*IDENTITY, "labels") if key in metadata},
        }
    if kind == SECRETS.kind and size_of(obj) > _MAX_SECRET_BYTES:
        return {"metadata": {key: metadata[key] for key in (*IDENTITY, "labels")}, "hash": hash(repr(obj))}
    if kind == CLAIMS.kind and not has_labels(obj, OPERATED_LABELS):
        # Other programs may have tens of thousands of claims. It is enough to know that they exist.
        return {"metadata": {key: obj["metadata"][key] for key in IDENTITY}}
    return obj


def _content(obj: Manifest) -> Manifest:
    return {**obj, "metadata": {**obj["metadata"], "resourceVersion": ""}}
