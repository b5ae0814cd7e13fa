"""Copies of the objects that passes read, kept up to date by watches.

So an idle cluster costs the API server only the watches. A copy may be a moment old, but never older than
what this operator has written itself. Before an action that could do harm, the operator asks the API server
instead.
"""

import asyncio
import logging
import random
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    EVENTS,
    JOBS,
    LIMIT_RANGES,
    NETWORK_POLICIES,
    PODS,
    SECRETS,
    SERVICE_ACCOUNTS,
    SERVICES,
    SNAPSHOTS,
    STATEFUL_SETS,
    USERS,
    KubeReader,
    Labels,
    Manifest,
    ResourceType,
    WatchableApi,
    has_labels,
    resource_of,
    stem_of,
)
from kvoperator.errors import (
    KubeConflictError,
    KubeError,
    KubeNotFoundError,
    KubeRefusedError,
    KubeUnavailableError,
)
from kvoperator.model.names import OPERATED_LABELS

__all__ = ["Cache", "Feed", "SecondLook"]

logger = logging.getLogger(__name__)

_WATCHED: Final[Mapping[ResourceType, Labels]] = {
    CLUSTERS: {},
    SNAPSHOTS: {},
    USERS: {},
    # All claims, even without the operator's labels: a pod uses the one with the right name.
    CLAIMS: {},
    # All policies: those of other programs decide whether a cluster may have one.
    NETWORK_POLICIES: {},
    LIMIT_RANGES: {},
    **dict.fromkeys(
        (PODS, STATEFUL_SETS, SERVICES, SERVICE_ACCOUNTS, DISRUPTION_BUDGETS, JOBS), OPERATED_LABELS
    ),
}

_PAUSE_S: Final = 0.2
_LONGEST_PAUSE_S: Final = 30.0
"""Pause after a watch that ended normally. It doubles with each error, up to the second value."""
_MAX_AGE_S: Final = {SECRETS: 300.0, EVENTS: 10.0}
"""Objects of these types are not watched, but read again after this time. Watching Secrets would need the
right to list all of them. There are many Events, and they are needed only while something is wrong."""

_MAX_ABSENCE_S: Final = 10.0
"""An object that didn't exist is looked for again after this time, if the watch would not report it."""

_REMEMBERED_DELETIONS: Final = 1000
"""Far more than the operator deletes of one type while a watch lags."""

_IDENTITY: Final = ("namespace", "name", "uid", "resourceVersion")

Key = tuple[str, str]
"""Namespace and name."""


@dataclass(frozen=True, slots=True, eq=False)
class _Stale:
    deleted_uid: str
    """The object that the request should have deleted; empty after other requests."""


class _Objects(dict[Key, Manifest]):
    """Objects by key, with an index that finds those of one StatefulSet."""

    def __init__(self, objects: Mapping[Key, Manifest]) -> None:
        super().__init__(objects)
        self._by_stem: dict[Key, dict[Key, None]] = {}
        for key in objects:
            self._add(key)

    def _add(self, key: Key) -> None:
        self._by_stem.setdefault((key[0], stem_of(key[1])), {})[key] = None

    def __setitem__(self, key: Key, obj: Manifest) -> None:
        super().__setitem__(key, obj)
        self._add(key)

    def remove(self, key: Key) -> None:
        if key in self:
            super().__delitem__(key)
            siblings = self._by_stem[key[0], stem_of(key[1])]
            del siblings[key]
            if not siblings:
                del self._by_stem[key[0], stem_of(key[1])]

    def keys_of(self, namespace: str, stem: str) -> Iterable[Key]:
        """The keys in a namespace. With a stem, only those with names like ``stem-0``."""
        if stem:
            return self._by_stem.get((namespace, stem), ())
        return (key for key in self if key[0] == namespace)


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
        self._refusal = ""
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
        self._deleted: deque[str] = deque(maxlen=_REMEMBERED_DELETIONS)
        """The uids of objects that are gone. The watch may still report earlier changes of them."""

    async def run(self) -> None:
        """Keep the copies up to date until cancelled."""
        pause_s = _PAUSE_S
        while True:
            try:
                await self.follow()
                pause_s = _PAUSE_S
            except KubeError as error:
                pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
                logger.warning("watch failed", extra={"type": self._resource.plural, "error": str(error)})
            # Many feeds fail at once when the API server restarts. They must not all come back at once.
            await asyncio.sleep(pause_s * random.uniform(0.5, 1.0))

    async def follow(self) -> None:
        """List the objects if events are missing, then watch them until the watch ends.

        Raises:
            KubeError: the watch or the list failed.
        """
        if not self.is_complete:
            try:
                await self._list()
            except (KubeRefusedError, KubeNotFoundError) as error:
                self._refusal = str(error)
                self.was_answered.set()
                raise
        try:
            async for event in self._kube.watch(self._resource, self._namespace, self.labels, self._version):
                self._handle_event(event)
        except KubeError as error:
            # 410: events may be missing. After any other error, Kubernetes may have been restored from a
            # backup. It would then accept a watch from the last version, and report nothing.
            self.is_complete = False
            if error.code != 410:
                raise

    async def get(self, key: Key) -> Manifest | None:
        await self._refresh([key])
        found = self._objects.get(key)
        if found is not None and "kind" not in found:  # `_trim` has kept only its identity
            return await self._kube.get(self._resource, *key)
        return found

    async def list(self, namespace: str, labels: Labels, stem: str) -> list[Manifest]:
        await self._refresh(
            [key for key in self._stale if key[0] == namespace and (not stem or stem_of(key[1]) == stem)]
        )
        found = (self._objects[key] for key in self._objects.keys_of(namespace, stem))
        return [obj for obj in found if has_labels(obj, labels)]

    def report_all(self) -> None:
        for obj in list(self._objects.values()):
            self._on_change(self._resource, obj)

    def learn(self, obj: Manifest) -> None:
        """Store an object that the API server returned to a request."""
        key, version = _key(obj), _version(obj)
        # If the watch has passed this version, it has reported this state, and perhaps the object's deletion.
        if version > max(self._version, _version(self._objects.get(key))):
            if has_labels(obj, self.labels):
                self._objects[key] = _trim(obj)
            else:
                self._objects.remove(key)  # the watch doesn't report it, so a copy would never change

    def mark_stale(self, key: Key, deleted_uid: str = "") -> None:
        """Ask the API server for this object before it is used again."""
        self._stale[key] = _Stale(deleted_uid)

    async def _refresh(self, keys: Iterable[Key]) -> None:
        if not self.was_listed.is_set():
            if self._refusal:
                raise KubeRefusedError(self._refusal, code=403)
            raise KubeUnavailableError(f"{self._resource.plural} were not listed yet", code=0)
        for key in keys:
            stale = self._stale.get(key)
            if stale is None:
                continue  # another pass may have read the object in the meantime
            former = {stale.deleted_uid, _uid(self._objects.get(key))}
            live = await self._kube.get(self._resource, *key)
            if live is not None:
                self.learn(live)
            former -= {"", _uid(live)}
            self._deleted.extend(former)
            if _uid(self._objects.get(key)) in former:
                self._objects.remove(key)
            if self._stale.get(key) is stale:
                del self._stale[key]

    async def _list(self) -> None:
        known, earlier = set(self._deleted), dict(self._objects)
        items, version = await self._kube.list_all(self._resource, self._namespace, self.labels, _trim)
        # These objects were gone before the list was made, so neither it nor later events show them.
        self._deleted = deque((uid for uid in self._deleted if uid not in known), _REMEMBERED_DELETIONS)
        listed = {_key(obj): obj for obj in items if _uid(obj) not in self._deleted}
        before = self._objects
        # Keep what the operator wrote after the list was made. An earlier copy has a higher version than the
        # list only if Kubernetes was restored from a backup, and is then wrong.
        listed |= {
            key: obj for key, obj in before.items() if _version(obj) > version and obj is not earlier.get(key)
        }
        self._objects, self._version, self.is_complete = _Objects(listed), version, True
        self.was_listed.set()
        self.was_answered.set()
        for key in before.keys() | listed.keys():
            self._notify(before.get(key), listed.get(key))

    def _handle_event(self, event: Manifest) -> None:
        """Update the copies after an event of the watch."""
        obj = event["object"]
        self._version = version = _version(obj)
        if event["type"] == "BOOKMARK":
            return
        key, uid = _key(obj), _uid(obj)
        before = self._objects.get(key)
        if event["type"] == "DELETED":
            if version >= _version(before):
                self._objects.remove(key)
                self._notify(before, None)
        elif version > _version(before) and uid not in self._deleted:
            self._objects[key] = _trim(obj)
            self._notify(before, self._objects[key])

    def _notify(self, before: Manifest | None, after: Manifest | None) -> None:
        if before is None or after is None or _content(before) != _content(after):
            for obj in (before, after):
                if obj is not None:
                    self._on_change(self._resource, obj)


class Cache:
    """`KubeApi` that answers reads from copies and sends writes to the API server."""

    def __init__(
        self,
        kube: WatchableApi,
        namespaces: Sequence[str] = (),
        *,
        watched: Mapping[ResourceType, Labels] | None = None,
        on_change: Callable[[ResourceType, Manifest], None] = lambda resource, obj: None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """``watched`` has further types to watch, each with the labels that select its objects.

        ``on_change`` is called with each object that somebody else created, changed or deleted.
        """
        self.feeds = {
            (resource, namespace): Feed(kube, resource, namespace, on_change, labels)
            for resource, labels in {**_WATCHED, **(watched or {})}.items()
            for namespace in namespaces or (None,)
        }
        self._kube = kube
        self._clock = clock
        self._answers: dict[tuple[ResourceType, str, str], tuple[float, list[Manifest]]] = {}
        """Answers to requests for objects that are not watched, and when they arrived."""
        self._absent_s: dict[tuple[ResourceType, str, str], float] = {}
        """When the API server last said that no object has this name, oldest first."""

    async def run(self) -> None:
        """Keep all copies up to date until cancelled."""
        async with asyncio.TaskGroup() as group:
            for feed in self.feeds.values():
                group.create_task(feed.run())

    def report_all(self, resource: ResourceType) -> None:
        """Report each object of this type as changed."""
        for (kind, _), feed in self.feeds.items():
            if kind is resource:
                feed.report_all()

    def is_served(self, namespace: str) -> bool:
        """Whether the API server lets the operator read the namespace's KVClusters."""
        return self.feeds[CLUSTERS, namespace].is_complete

    async def wait_until_filled(self) -> None:
        """Wait for the copies of all namespaces, except those where the operator may not read everything.

        A deleted namespace has no Role for the operator any more. The others must not wait for it.
        """
        for feed in self.feeds.values():
            await feed.was_answered.wait()
        # An API server that has just started refuses everything until it has read all Roles.
        while not any(self._is_filled(namespace) for _, namespace in self.feeds):
            await asyncio.sleep(_PAUSE_S)

    def _is_filled(self, namespace: str | None) -> bool:
        return all(feed.was_listed.is_set() for (_, other), feed in self.feeds.items() if other == namespace)

    def _feed(self, resource: ResourceType, namespace: str) -> Feed:
        return self.feeds.get((resource, None)) or self.feeds[resource, namespace]

    # -- KubeApi ---------------------------------------------------------------

    async def get(self, resource: ResourceType, namespace: str, name: str) -> Manifest | None:
        if resource is SECRETS:
            return next(iter(await self._recent(resource, namespace, name)), None)
        feed, key, now_s = self._feed(resource, namespace), (resource, namespace, name), self._clock()
        found = await feed.get((namespace, name))
        if found is None and feed.labels and now_s - self._absent_s.get(key, -inf) >= _MAX_ABSENCE_S:
            # An object without the operator's labels may have this name.
            found = await self._kube.get(resource, namespace, name)
            self._absent_s.pop(key, None)
            if found is None:
                self._absent_s[key] = now_s
                while now_s - self._absent_s[oldest := next(iter(self._absent_s))] >= _MAX_ABSENCE_S:
                    del self._absent_s[oldest]
        elif found is not None:
            self._absent_s.pop(key, None)
        return found

    async def _recent(self, resource: ResourceType, namespace: str, name: str = "") -> list[Manifest]:
        """The object with this name, or all objects if no name is given. The answer may come from an earlier
        request."""
        now_s, key = self._clock(), (resource, namespace, name)
        if key in self._answers:
            read_s, found = self._answers[key]
            # An object that did not exist may exist now, so ask again.
            if now_s - read_s < _MAX_AGE_S[resource] and (found or not name):
                return found
        if name:
            one = await self._kube.get(resource, namespace, name)
            found = [] if one is None else [one]
        else:
            found = await self._kube.list(resource, namespace)
        # Also forget old answers that nobody asks for again, such as the Secrets of deleted clusters.
        self._answers = {
            known: answer
            for known, answer in self._answers.items()
            if now_s - answer[0] < _MAX_AGE_S[known[0]]
        }
        self._answers[key] = now_s, found
        return found

    def forget_secrets(self, namespace: str) -> None:
        """Forget the namespace's Secrets, because a member rejected the cached credentials."""
        for key in [key for key in self._answers if key[:2] == (SECRETS, namespace)]:
            del self._answers[key]

    async def list(
        self, resource: ResourceType, namespace: str, *, labels: Labels | None = None, stem: str = ""
    ) -> list[Manifest]:
        if resource is EVENTS:
            return await self._recent(resource, namespace)
        return await self._feed(resource, namespace).list(namespace, labels or {}, stem)

    async def apply(self, manifest: Manifest, *, resource_version: str | None = None) -> Manifest:
        resource, metadata = resource_of(manifest), manifest["metadata"]
        namespace, name = metadata["namespace"], metadata["name"]
        if resource_version is None and self._feed(resource, namespace).labels:
            # Somebody may have created an object of this name since the last look.
            self._absent_s.pop((resource, namespace, name), None)
            if await self._kube.get(resource, namespace, name) is not None:
                raise KubeConflictError(f"{resource.kind} {name} exists", code=409)
        request = self._kube.apply(manifest, resource_version=resource_version)
        return await self._write(resource, namespace, name, request)

    async def create(self, resource: ResourceType, namespace: str, manifest: Manifest) -> Manifest:
        request = self._kube.create(resource, namespace, manifest)
        return await self._write(resource, namespace, manifest["metadata"]["name"], request)

    async def replace(self, resource: ResourceType, manifest: Manifest) -> Manifest:
        metadata = manifest["metadata"]
        request = self._kube.replace(resource, manifest)
        return await self._write(resource, metadata["namespace"], metadata["name"], request)

    async def patch(
        self,
        resource: ResourceType,
        namespace: str,
        name: str,
        patch: Manifest,
        *,
        uid: str | None = None,
        resource_version: str | None = None,
        subresource: str = "",
    ) -> Manifest:
        request = self._kube.patch(
            resource,
            namespace,
            name,
            patch,
            uid=uid,
            resource_version=resource_version,
            subresource=subresource,
        )
        return await self._write(resource, namespace, name, request)

    async def delete(
        self,
        resource: ResourceType,
        namespace: str,
        name: str,
        *,
        uid: str,
        grace_s: int | None = None,
        keeps_dependents: bool = False,
    ) -> None:
        try:
            await self._kube.delete(
                resource, namespace, name, uid=uid, grace_s=grace_s, keeps_dependents=keeps_dependents
            )
        finally:
            # The object may be gone, or stay until a finalizer is removed.
            self._feed(resource, namespace).mark_stale((namespace, name), uid)

    async def _write(
        self, resource: ResourceType, namespace: str, name: str, request: Awaitable[Manifest]
    ) -> Manifest:
        feed = self._feed(resource, namespace)
        try:
            written = await request
        except KubeError:
            # Either the request took effect without an answer, or the copy is too old to change the object.
            feed.mark_stale((namespace, name))
            raise
        feed.learn(written)
        return written


class SecondLook:
    """Reads the objects that a harmful action depends on from the API server, and others from the cache.

    A list of claims includes those without the operator's labels, so none has to be read by name afterwards.
    """

    def __init__(self, cache: Cache, kube: KubeReader) -> None:
        self._cache = cache
        self._kube = kube
        self._claims: dict[Key, Manifest] = {}

    async def get(self, resource: ResourceType, namespace: str, name: str) -> Manifest | None:
        if resource is CLAIMS:
            return self._claims.get((namespace, name))
        source = self._kube if resource in (CLUSTERS, SNAPSHOTS, STATEFUL_SETS, PODS) else self._cache
        return await source.get(resource, namespace, name)

    async def list(
        self, resource: ResourceType, namespace: str, *, labels: Labels | None = None, stem: str = ""
    ) -> list[Manifest]:
        if resource is NETWORK_POLICIES:
            return await self._cache.list(resource, namespace, labels=labels, stem=stem)
        if resource is not CLAIMS:
            return await self._kube.list(resource, namespace, labels=labels, stem=stem)
        found = await self._kube.list(CLAIMS, namespace, stem=stem)
        self._claims = {_key(claim): claim for claim in found}
        return [claim for claim in found if has_labels(claim, labels or {})]


def _key(obj: Manifest) -> Key:
    return obj["metadata"]["namespace"], obj["metadata"]["name"]


def _uid(obj: Manifest | None) -> str:
    return str(obj["metadata"]["uid"]) if obj is not None else ""


def _version(obj: Manifest | None) -> int:
    """The resourceVersion as a number. Kubernetes allows comparing versions of the same type."""
    return int(obj["metadata"]["resourceVersion"]) if obj is not None else 0


def _trim(obj: Manifest) -> Manifest:
    """What the cache keeps of an object. ``managedFields`` would take half of its memory."""
    if obj["kind"] == CLAIMS.kind and not has_labels(obj, OPERATED_LABELS):
        # Other programs may have tens of thousands of claims. It is enough to know that they exist.
        return {"metadata": {key: obj["metadata"][key] for key in _IDENTITY}}
    return {**obj, "metadata": {key: one for key, one in obj["metadata"].items() if key != "managedFields"}}


def _content(obj: Manifest) -> Manifest:
    return {**obj, "metadata": {**obj["metadata"], "resourceVersion": ""}}
