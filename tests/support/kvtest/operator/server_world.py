"""The surroundings of a KVCluster, with a real kube-apiserver and Kubernetes' own controllers.

Only kubelets, volumes and members are simulated, as in `operator_world`. Its rules apply here too.
"""

import asyncio
import contextlib
import copy
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, Final, TypeVar

from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    EVENTS,
    JOBS,
    NETWORK_POLICIES,
    PODS,
    SECRETS,
    SERVICE_ACCOUNTS,
    SERVICES,
    STATEFUL_SETS,
    Labels,
    Listing,
    Manifest,
    ResourceType,
    Trim,
    resource_of,
)
from kvoperator.clients.kube_http import KubeClient
from kvoperator.model.status import to_timestamp
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.fake_kube import FakeKube
from kvtest.operator.kube_client import Connection
from kvtest.operator.world import NAMESPACE, World

__all__ = ["CONTROLLERS", "ServerKube", "ServerWorld"]

CONTROLLERS: Final = ("statefulset", "garbage-collector", "persistentvolumeclaim-protection")
"""The controllers of Kubernetes that a `ServerWorld` needs."""

_MOMENT_S: Final = 0.05
"""How long a pass waits for changes from the API server."""
_CLIENT_METADATA: Final = ("name", "namespace", "labels", "annotations")
"""The metadata that clients may set. The API server sets the rest."""

T = TypeVar("T")


class ServerKube(FakeKube):
    """`FakeKube`, but the objects are in a real API server.

    The operator's requests go through its own client. People and kubelets use a second connection.
    """

    def __init__(self, server: ApiServer, client: KubeClient, clock: Callable[[], float]) -> None:
        super().__init__(clock)
        self.deleted_by_hand: set[str] = set()
        """Uids of the objects that people deleted."""
        self._client = client
        self._hands = Connection(server)
        self._times: dict[tuple[str, str], str] = {}

    def close(self) -> None:
        self._hands.close()

    def _dated(self, obj: Manifest) -> Manifest:
        """Replace the API server's times with those of the simulated clock."""
        metadata = obj["metadata"]
        for key in ("creationTimestamp", "deletionTimestamp"):
            if metadata.get(key):
                now = to_timestamp(self._clock())
                metadata[key] = self._times.setdefault((metadata["uid"], key), now)
        return obj

    # -- the operator's requests -----------------------------------------------

    async def _ask(self, verb: str, resource: ResourceType, obj: Manifest | None, request: Awaitable[T]) -> T:
        try:
            self.before(verb, resource.plural, obj)
        except BaseException:
            request.close()  # type: ignore[attr-defined]  # a coroutine that never runs
            raise
        answer = await request
        if verb not in ("get", "list"):
            self.after(verb, resource.plural, obj)
        return answer

    async def get(self, resource: ResourceType, namespace: str, name: str) -> Manifest | None:
        found = await self._ask("get", resource, None, self._client.get(resource, namespace, name))
        return self._dated(found) if found is not None else None

    async def list(
        self, resource: ResourceType, namespace: str, *, labels: Labels | None = None, stem: str = ""
    ) -> list[Manifest]:
        request = self._client.list(resource, namespace, labels=labels, stem=stem)
        return [self._dated(obj) for obj in await self._ask("list", resource, None, request)]

    async def list_all(
        self, resource: ResourceType, namespace: str | None, labels: Labels, trim: Trim = dict
    ) -> Listing:
        return await self._client.list_all(resource, namespace, labels, lambda obj: trim(self._dated(obj)))

    async def watch(
        self, resource: ResourceType, namespace: str | None, labels: Labels, since: int
    ) -> AsyncIterator[Manifest]:
        async for event in self._client.watch(resource, namespace, labels, since):
            if event["type"] != "BOOKMARK":
                self._dated(event["object"])
            yield event

    async def apply(self, manifest: Manifest, *, resource_version: str | None = None) -> Manifest:
        request = self._client.apply(manifest, resource_version=resource_version)
        return self._dated(await self._ask("apply", resource_of(manifest), manifest, request))

    async def create(
        self, resource: ResourceType, namespace: str, manifest: Manifest, *, is_dry_run: bool = False
    ) -> Manifest:
        request = self._client.create(resource, namespace, manifest, is_dry_run=is_dry_run)
        if is_dry_run:
            return await request
        return self._dated(await self._ask("create", resource, manifest, request))

    async def replace(
        self, resource: ResourceType, manifest: Manifest, *, is_dry_run: bool = False
    ) -> Manifest:
        request = self._client.replace(resource, manifest, is_dry_run=is_dry_run)
        if is_dry_run:
            return await request
        return self._dated(await self._ask("replace", resource, manifest, request))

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
        request = self._client.patch(
            resource,
            namespace,
            name,
            patch,
            uid=uid,
            resource_version=resource_version,
            subresource=subresource,
        )
        named = self._named(resource, name, patch)
        return self._dated(await self._ask(f"patch{subresource}", resource, named, request))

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
        live = self.find(resource, namespace, name)
        request = self._client.delete(
            resource, namespace, name, uid=uid, grace_s=grace_s, keeps_dependents=keeps_dependents
        )
        await self._ask("delete", resource, live, request)

    # -- what people and kubelets do -------------------------------------------

    def _request(self, method: str, path: str, body: object = None) -> tuple[int, Manifest]:
        code, answer = self._hands.request(method, path, body)
        # 404 and 409 are normal: somebody else changed the object first.
        assert code < 300 or code in (404, 409), f"{method} {path}: {code} {answer.get('message')}"
        return code, answer

    def find(self, resource: ResourceType, namespace: str, name: str) -> Manifest | None:
        code, found = self._request("GET", resource.path(namespace, name))
        return self._dated(found) if code < 300 else None

    def all(self, resource: ResourceType, namespace: str) -> Iterator[Manifest]:
        _, found = self._request("GET", resource.path(namespace))
        for obj in found["items"]:
            yield self._dated({"apiVersion": resource.api_version, "kind": resource.kind, **obj})

    def put(self, resource: ResourceType, manifest: Manifest) -> Manifest:
        metadata = {key: one for key, one in manifest["metadata"].items() if key in _CLIENT_METADATA}
        path = resource.path(metadata["namespace"])
        code, stored = self._request("POST", path, {**manifest, "metadata": metadata})
        assert code < 300, stored["message"]
        return stored

    def update(self, resource: ResourceType, obj: Manifest, change: Callable[[Manifest], None]) -> None:
        metadata = obj["metadata"]
        path = resource.path(metadata["namespace"], metadata["name"])
        while True:
            code, live = self._request("GET", path)
            if code == 404 or live["metadata"]["uid"] != metadata["uid"]:
                return
            changed = copy.deepcopy(live)
            change(changed)
            if {**changed, "status": None} != {**live, "status": None}:
                code, live = self._request("PUT", path, changed)
            if code < 300 and changed.get("status") != live.get("status"):
                version = live["metadata"]["resourceVersion"]
                changed["metadata"] = {**changed["metadata"], "resourceVersion": version}
                code, _ = self._request("PUT", f"{path}/status", changed)
            if code != 409:
                return

    def mark_deleted(self, resource: ResourceType, live: Manifest, *, is_immediate: bool = False) -> None:
        self._delete(resource, live, {"gracePeriodSeconds": 0} if is_immediate else {})

    def remove(self, resource: ResourceType, live: Manifest, *, keeps_dependents: bool = False) -> None:
        policy = "Orphan" if keeps_dependents else "Background"
        self._delete(resource, live, {"gracePeriodSeconds": 0, "propagationPolicy": policy})

    def _delete(self, resource: ResourceType, live: Manifest, options: dict[str, Any]) -> None:
        metadata = live["metadata"]
        self.deleted_by_hand.add(metadata["uid"])
        self._request(
            "DELETE",
            resource.path(metadata["namespace"], metadata["name"]),
            {"kind": "DeleteOptions", "preconditions": {"uid": metadata["uid"]}, **options},
        )

    def bind(self, pod: Manifest) -> None:
        """Give the pod a node, as the scheduler does."""
        metadata = pod["metadata"]
        body = {
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": metadata["name"]},
            "target": {"apiVersion": "v1", "kind": "Node", "name": "node"},
        }
        self._request("POST", PODS.path(metadata["namespace"], metadata["name"], "binding"), body)

    def forget_events(self) -> None:
        """Do nothing: the API server decides when it forgets events."""


_MADE: Final = (STATEFUL_SETS, SERVICES, SERVICE_ACCOUNTS, DISRUPTION_BUDGETS, NETWORK_POLICIES)


class ServerWorld(World):
    """A `World` on a real API server. Create it in a running event loop, and call `close` at the end."""

    kube: ServerKube
    has_scheduler = True

    def __init__(self, server: ApiServer, client: KubeClient, seed: int, *, replicas: int = 3) -> None:
        self._news = asyncio.Event()
        self._watching: asyncio.Task[None] | None = None
        super().__init__(
            seed, replicas=replicas, spec={}, make_kube=lambda clock: ServerKube(server, client, clock)
        )

    async def close(self) -> None:
        """Delete all objects, for the next world."""
        await self._stop_watching()
        while left := [
            (resource, obj)
            for resource in (CLUSTERS, *_MADE, JOBS, PODS, CLAIMS, SECRETS, EVENTS)
            for obj in self.kube.all(resource, NAMESPACE)
        ]:
            for resource, obj in left:
                if resource is CLUSTERS:
                    self.kube.update(resource, obj, lambda one: one["metadata"].pop("finalizers", None))
                self.kube.remove(resource, obj)
        self.kube.close()

    async def _stop_watching(self) -> None:
        if self._watching is not None:
            self._watching.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._watching

    # -- the operator ----------------------------------------------------------

    def object_changed(self, resource: ResourceType, obj: Manifest) -> None:
        self._news.set()

    def restart_operator(self) -> None:
        if self._watching is not None:
            self._watching.cancel()
        super().restart_operator()
        self._watching = asyncio.create_task(self.cache.run())

    async def fill_cache(self) -> None:
        """Wait briefly for changes. There may be none."""
        await self.cache.wait_until_filled()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_MOMENT_S):
                await self._news.wait()
        self._news.clear()

    # -- controllers -----------------------------------------------------------

    def run_garbage_collector(self) -> None:
        """Do nothing: the real garbage collector runs."""

    def run_stateful_set(self) -> None:
        """Do nothing: the real controller runs."""

    def run_claim_controller(self) -> None:
        """Make and resize volumes. Delete the data of deleted claims."""
        claims = list(self.kube.all(CLAIMS, NAMESPACE))
        gone = self.disks.keys() - {claim["metadata"]["uid"] for claim in claims}
        for uid in gone:
            disk = self.disks.pop(uid)
            is_needed = disk is not None and self.cluster and disk.member_id in self.cluster.members
            self._require(not is_needed or uid in self.kube.deleted_by_hand, f"the volume of {disk} is gone")
        for claim in claims:
            self.disks.setdefault(claim["metadata"]["uid"], None)
            self._provision(claim)

    def is_held_up(self, pod: Manifest) -> bool:
        if pod["spec"].get("nodeName"):
            return super().is_held_up(pod)
        self.kube.bind(pod)
        return True
