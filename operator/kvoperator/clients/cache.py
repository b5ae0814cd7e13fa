"""Copies of the objects that reconcile passes read, kept up to date by watches.

An idle cluster costs the API server only the watches. A copy may be a moment old, but never older than
what this operator has written itself. Before an action that could do harm, the operator asks the API server
instead. A feed holds the copies of one type, like an informer in client-go.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Final

from cachetools import LRUCache

from kvoperator.clients.feeds import Feed, HandledFeed, Key, OptionalFeed, WatchedFeed, key_of
from kvoperator.clients.intake import size_of
from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    EVENTS,
    JOBS,
    LIMIT_RANGES,
    NAMESPACES,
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
)
from kvoperator.clients.scope import check_read
from kvoperator.errors import (
    KubeConflictError,
    KubeError,
)
from kvoperator.model.names import FIELD_MANAGER, OPERATED_LABELS

__all__ = ["Cache", "LiveReader"]

_WATCHED: Final[Mapping[ResourceType, Labels]] = {
    CLUSTERS: {},
    SNAPSHOTS: {},
    USERS: {},
    # All claims, even without the operator's labels: a pod uses the one with the right name.
    CLAIMS: {},
    # All policies: other programs' policies decide whether a cluster may have its own NetworkPolicy.
    NETWORK_POLICIES: {},
    LIMIT_RANGES: {},
    **dict.fromkeys(
        (PODS, STATEFUL_SETS, SERVICES, SERVICE_ACCOUNTS, DISRUPTION_BUDGETS, JOBS), OPERATED_LABELS
    ),
}

_PAUSE_S: Final = 0.2
_MAX_AGE_S: Final = {SECRETS: 300.0, EVENTS: 10.0, NAMESPACES: 10.0}
"""Objects of these types are read again after this time. Watching Secrets or Namespaces needs the right to
list all of them, which the operator may lack. There are many Events, and they are needed only while something
is wrong."""
_RECENT_S: Final = 10.0
_MAX_RESPONSE_BYTES: Final = 32 << 20
"""Of all such objects together: about 8,000 ordinary Secrets."""
_OWN_SECRETS: Final = {"app.kubernetes.io/managed-by": FIELD_MANAGER}

_MAX_ABSENCE_S: Final = 10.0
"""How long a 404 is cached for types whose watch has a label selector, and so misses unlabelled objects."""


class Cache:
    """`KubeApi` that answers reads from copies and sends writes to the API server."""

    def __init__(
        self,
        kube: WatchableApi,
        namespaces: Sequence[str] = (),
        *,
        watched: Mapping[ResourceType, Labels] | None = None,
        handled: Sequence[ResourceType] = (),
        watches_secrets: bool = False,
        on_change: Callable[[ResourceType, Manifest], None] = lambda resource, obj: None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Set up a feed for each type and namespace.

        ``watched`` has additional types to watch, each with its label selector. ``handled`` has the types
        that kopf already watches. For those, the caller triggers the initial list and passes on kopf's
        events.

        ``on_change`` is called with each object that another client created, changed or deleted. For the
        types in ``handled``, it is also called for the operator's own writes, except status updates.
        """
        self.feeds = {
            (resource, namespace): WatchedFeed(kube, resource, namespace, on_change, labels)
            for resource, labels in {**_WATCHED, **(watched or {})}.items()
            if resource not in handled
            for namespace in namespaces or (None,)
        }
        self.handled = {
            (resource, namespace): HandledFeed(kube, resource, namespace, on_change)
            for resource in handled
            for namespace in namespaces or (None,)
        }
        self._all_feeds: dict[tuple[ResourceType, str | None], Feed] = {**self.feeds, **self.handled}
        self.is_limited = bool(namespaces)
        """Whether the operator has its rights from a Role in each namespace."""
        self._optional: dict[tuple[ResourceType, str | None], OptionalFeed] = {
            (SECRETS, namespace): OptionalFeed(kube, SECRETS, namespace, on_change, _OWN_SECRETS)
            for namespace in namespaces or (None,)
            if watches_secrets
        }
        if not self.is_limited:
            self._optional[NAMESPACES, None] = OptionalFeed(kube, NAMESPACES, None, on_change)
        self.feeds.update(self._optional)
        self.was_interrupted = asyncio.Event()
        """Set whenever a watch had to begin with a list, as after a restart of the API server."""
        self._kube = kube
        self._clock = clock
        self._responses = LRUCache[tuple[ResourceType, str, str], tuple[float, list[Manifest]]](
            _MAX_RESPONSE_BYTES, getsizeof=size_of
        )
        """Answers to requests for objects that are not watched, and when they arrived."""
        self._pruned_s = clock()
        self._absent_s: dict[tuple[ResourceType, str, str], float] = {}
        """When the API server last said that no object has this name, oldest first."""

    async def run(self) -> None:
        """Keep all copies up to date until cancelled."""
        async with asyncio.TaskGroup() as group:
            for feed in self.feeds.values():
                group.create_task(feed.run(self.was_interrupted.set))

    def everywhere(self, resource: ResourceType) -> Sequence[Manifest]:
        """The known objects of this type in all namespaces."""
        check_read(resource.kind, None)
        return [
            obj for (kind, _), feed in self._all_feeds.items() if kind is resource for obj in feed.known()
        ]

    def known_in(self, resource: ResourceType, namespace: str) -> Sequence[Manifest]:
        check_read(resource.kind, namespace)
        return self._feed(resource, namespace).known_in(namespace)

    def known_pod(self, namespace: str, name: str) -> Manifest | None:
        """The last copy of a pod. This sends no request."""
        check_read(PODS.kind, namespace)
        return self._feed(PODS, namespace).last_known(namespace, name)

    def watches_secrets(self, namespace: str) -> bool:
        feed = self._optional_feed(SECRETS, namespace)
        return feed is not None and feed.is_usable

    def watches(self, namespace: str) -> bool:
        return (CLUSTERS, None) in self._all_feeds or (CLUSTERS, namespace) in self._all_feeds

    def is_refused(self, resource: ResourceType, namespace: str) -> bool:
        """Whether the operator has lost its rights in this one namespace, so that its copies are outdated."""
        return (resource, namespace) in self._all_feeds and self._all_feeds[resource, namespace].is_refused

    def is_outdated(self, resource: ResourceType, namespace: str) -> bool:
        """Whether the API server refuses the list behind these copies, be it of one namespace or of all."""
        return self._feed(resource, namespace).is_refused

    def report_all(self, resource: ResourceType) -> None:
        """Report each object of this type as changed."""
        for (kind, _), feed in self._all_feeds.items():
            if kind is resource:
                feed.report_all()

    async def wait_until_filled(self) -> None:
        """Wait for the copies of all namespaces, except those where the operator may not read everything.

        A deleted namespace has no Role for the operator any more. The others must not wait for it.
        """
        for feed in (*self._all_feeds.values(), *self._optional.values()):
            await feed.was_answered.wait()
        # An API server that has just started refuses everything until it has read all Roles.
        while not any(self._is_filled(namespace) for _, namespace in self.feeds):
            await asyncio.sleep(_PAUSE_S)

    def _is_filled(self, namespace: str | None) -> bool:
        return all(
            feed.was_listed.is_set() for (_, other), feed in self._all_feeds.items() if other == namespace
        )

    def _feed(self, resource: ResourceType, namespace: str) -> Feed:
        return self._all_feeds.get((resource, None)) or self._all_feeds[resource, namespace]

    def _optional_feed(self, resource: ResourceType, namespace: str) -> OptionalFeed | None:
        return self._optional.get((resource, None)) or self._optional.get((resource, namespace))

    async def _optional_copy(self, resource: ResourceType, namespace: str, name: str) -> Manifest | None:
        check_read(resource.kind, namespace)
        feed = self._optional_feed(resource, namespace)
        return await feed.get((namespace, name)) if feed is not None and feed.is_usable else None

    # -- Secrets ---------------------------------------------------------------

    async def current_secret(self, namespace: str, name: str) -> Manifest | None:
        """From the watch on the operator's own Secrets, or else from the API server."""
        copy = await self._optional_copy(SECRETS, namespace, name)
        return copy or await self._kube.get(SECRETS, namespace, name)

    async def recent_secret(self, namespace: str, name: str) -> Manifest | None:
        """For a Secret that many passes need. The answer may be some seconds old, even if it is None."""
        if copy := await self._optional_copy(SECRETS, namespace, name):
            return copy
        read_s, objects = self._responses.get((SECRETS, namespace, name), (-inf, []))
        if self._clock() - read_s >= _RECENT_S:
            objects = await self._read_again(SECRETS, namespace, name)
        return next(iter(objects), None)

    async def write_secret(self, secret: Manifest) -> Manifest:
        """Create or replace a Secret. Raises KubeConflictError if it was written since it was read."""
        namespace, name = key_of(secret)
        try:
            if "resourceVersion" in secret["metadata"]:
                return await self._kube.replace(SECRETS, secret)
            return await self._kube.create(SECRETS, namespace, secret)
        finally:
            self._responses.pop((SECRETS, namespace, name), None)
            if feed := self._optional_feed(SECRETS, namespace):
                feed.mark_stale((namespace, name))

    async def try_secret(self, secret: Manifest) -> None:
        """Raise the error that `write_secret` would get, and store nothing."""
        if "resourceVersion" in secret["metadata"]:
            await self._kube.replace(SECRETS, secret, is_dry_run=True)
        else:
            await self._kube.create(SECRETS, secret["metadata"]["namespace"], secret, is_dry_run=True)

    # -- KubeApi ---------------------------------------------------------------

    async def get(self, resource: ResourceType, namespace: str, name: str) -> Manifest | None:
        check_read(resource.kind, namespace)
        if resource is NAMESPACES and (copy := await self._optional_copy(resource, namespace, name)):
            return copy
        if resource in (SECRETS, NAMESPACES):
            return next(iter(await self._read_unwatched(resource, namespace, name)), None)
        feed = self._feed(resource, namespace)
        key = (resource, namespace, name)
        now_s = self._clock()
        cached = await feed.get((namespace, name))
        if cached is None and feed.labels and now_s - self._absent_s.get(key, -inf) >= _MAX_ABSENCE_S:
            # The watch reports only objects with the operator's labels, so a cache miss doesn't prove that
            # the name is free. Ask the API server, and cache a 404 briefly.
            cached = await self._kube.get(resource, namespace, name)
            self._absent_s.pop(key, None)
            if cached is None:
                self._absent_s[key] = now_s
                while now_s - self._absent_s[oldest := next(iter(self._absent_s))] >= _MAX_ABSENCE_S:
                    del self._absent_s[oldest]
        elif cached is not None:
            self._absent_s.pop(key, None)
        return cached

    async def _read_unwatched(self, resource: ResourceType, namespace: str, name: str = "") -> list[Manifest]:
        """The object with this name, or all objects if no name is given. The answer may come from an earlier
        request."""
        now_s = self._clock()
        key = (resource, namespace, name)
        if key in self._responses:
            read_s, objects = self._responses[key]
            # An object that did not exist may exist now, so ask again.
            if now_s - read_s < _MAX_AGE_S[resource] and (objects or not name):
                return objects
        return await self._read_again(resource, namespace, name)

    async def _read_again(self, resource: ResourceType, namespace: str, name: str) -> list[Manifest]:
        now_s = self._clock()
        if name:
            obj = await self._kube.get(resource, namespace, name)
            objects = [] if obj is None else [obj]
        else:
            objects = await self._kube.list(resource, namespace)
        # Also forget old answers that nobody asks for again, such as the Secrets of deleted clusters.
        if now_s - self._pruned_s >= _RECENT_S:
            self._pruned_s = now_s
            for key, (read_s, _) in list(self._responses.items()):
                if now_s - read_s >= _MAX_AGE_S[key[0]]:
                    del self._responses[key]
        with suppress(ValueError):  # it is larger than the whole cache
            self._responses[resource, namespace, name] = now_s, objects
        return objects

    def forget_secrets(self, namespace: str) -> None:
        """Drop the namespace's cached Secrets, as after a write or after a member has rejected a login."""
        for key in [key for key in self._responses if key[:2] == (SECRETS, namespace)]:
            del self._responses[key]

    async def list(
        self, resource: ResourceType, namespace: str, *, labels: Labels | None = None, stem: str = ""
    ) -> list[Manifest]:
        check_read(resource.kind, namespace)
        if resource is EVENTS:
            return await self._read_unwatched(resource, namespace)
        return await self._feed(resource, namespace).list(namespace, labels or {}, stem)

    async def apply(self, manifest: Manifest, *, resource_version: str | None = None) -> Manifest:
        resource = resource_of(manifest)
        metadata = manifest["metadata"]
        namespace, name = metadata["namespace"], metadata["name"]
        if resource_version is None and self._feed(resource, namespace).labels:
            # Without a resourceVersion, the caller means to create the object. If another client has created
            # it since the last read, server-side apply would overwrite it, so check first.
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
        except (KubeError, asyncio.CancelledError):
            # The cached copy may be stale now. Either the write succeeded and its response was lost, or it
            # was rejected because the copy was already out of date.
            feed.mark_stale((namespace, name))
            raise
        feed.learn(written)
        return written


class LiveReader:
    """Reads the objects that a harmful action depends on from the API server, and others from the cache.

    List the claims before you get one: `get` answers from that list, which includes unlabelled claims.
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
        claims = await self._kube.list(CLAIMS, namespace, stem=stem)
        self._claims = {key_of(claim): claim for claim in claims}
        return [claim for claim in claims if has_labels(claim, labels or {})]
