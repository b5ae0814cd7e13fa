"""The part of the Kubernetes API that the operator uses: read, watch, apply, guarded patch and delete.

Objects are plain dicts, because the `kubernetes` package's models take more memory than the rest of the
operator. `KubeApi` is the interface; tests implement it with a fake API server. Each request passes
`clients.scope`, and each object in an answer passes `clients.intake`.
"""

import json
import random
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from typing import Any, Final, Protocol
from urllib.parse import quote

import aiohttp
from aiohttp.http import HttpProcessingError
from kubernetes.aio.client import ApiClient
from kubernetes.aio.config import ConfigException

from kvoperator.clients.intake import admit, whole
from kvoperator.clients.json_stream import CHUNK_BYTES, read_list, read_objects
from kvoperator.clients.login import Configuration
from kvoperator.clients.scope import check_read, check_write
from kvoperator.errors import (
    KubeConflictError,
    KubeError,
    KubeNotFoundError,
    KubeRefusedError,
    KubeUnavailableError,
)
from kvoperator.model.names import API_VERSION, FIELD_MANAGER, is_name

__all__ = [
    "CLAIMS",
    "CLUSTERS",
    "DISRUPTION_BUDGETS",
    "EVENTS",
    "JOBS",
    "LEASES",
    "LIMIT_RANGES",
    "NAMESPACES",
    "NETWORK_POLICIES",
    "PODS",
    "RESOURCE_QUOTAS",
    "SECRETS",
    "SERVICES",
    "SERVICE_ACCOUNTS",
    "SNAPSHOTS",
    "STATEFUL_SETS",
    "USERS",
    "VOLUMES",
    "KubeApi",
    "KubeClient",
    "KubeReader",
    "Labels",
    "Listing",
    "Manifest",
    "ResourceType",
    "Trim",
    "WatchableApi",
    "has_labels",
    "resource_of",
    "stem_of",
]

Manifest = dict[str, Any]
Labels = Mapping[str, str | tuple[str, ...]]
"""Selects the objects that have each label, with this value or one of these values."""
Listing = tuple[list[Manifest], int]
"""Objects, and the version at which they were read."""
Trim = Callable[[Manifest], Manifest]
"""Returns the part of an object that is needed."""

_TIMEOUT_S: Final = 15.0
_CONNECTIONS: Final = 8
"""Connections for requests. asyncio keeps a buffer of 256 KiB for each."""
_PAGE: Final = 500
"""Objects in one answer to a list."""
_WATCH_S: Final = (300, 600)
"""The API server ends each watch after a random time in this range, so that its replicas share the load."""
_SILENCE_S: Final = 90.0
"""The operator ends a watch after this time without an event, because its connection may be dead. The API
server sends a bookmark every minute, except for a type of which it has seen no object."""


_BY_KIND: Final[dict[str, "ResourceType"]] = {}


@dataclass(frozen=True, slots=True)
class ResourceType:
    """A type of objects. Other modules may define further ones, which `resource_of` then knows too."""

    api_version: str
    plural: str
    kind: str
    listed_fields: str = ""
    """Field selector for all list requests."""
    max_listed: float = inf
    """A list ends after this many objects. Only for a type that no decision depends on."""

    def __post_init__(self) -> None:
        _BY_KIND.setdefault(self.kind, self)

    def path(self, namespace: str | None, name: str | None = None, subresource: str = "") -> str:
        """The path of an object, or of all objects in a namespace or everywhere.

        Raises:
            KubeRefusedError: a name would lead to another object's path.
        """
        path = "/api/v1" if self.api_version == "v1" else f"/apis/{self.api_version}"
        if namespace:
            path += f"/namespaces/{_segment(NAMESPACES, namespace)}"
        path += f"/{self.plural}"
        if name is not None:
            path += f"/{_segment(self, name)}"
        return f"{path}/{subresource}" if subresource else path


def _segment(resource: ResourceType, name: str) -> str:
    if not is_name(name):
        raise KubeRefusedError(f"{name[:300]!r} is not a valid name of a {resource.kind}", code=400)
    return quote(name, safe="")


CLUSTERS: Final = ResourceType(API_VERSION, "kvclusters", "KVCluster")
SNAPSHOTS: Final = ResourceType(API_VERSION, "kvsnapshots", "KVSnapshot")
USERS: Final = ResourceType(API_VERSION, "kvusers", "KVUser")
STATEFUL_SETS: Final = ResourceType("apps/v1", "statefulsets", "StatefulSet")
PODS: Final = ResourceType("v1", "pods", "Pod")
CLAIMS: Final = ResourceType("v1", "persistentvolumeclaims", "PersistentVolumeClaim")
VOLUMES: Final = ResourceType("v1", "persistentvolumes", "PersistentVolume")
SERVICES: Final = ResourceType("v1", "services", "Service")
SERVICE_ACCOUNTS: Final = ResourceType("v1", "serviceaccounts", "ServiceAccount")
LIMIT_RANGES: Final = ResourceType("v1", "limitranges", "LimitRange")
RESOURCE_QUOTAS: Final = ResourceType("v1", "resourcequotas", "ResourceQuota")
NAMESPACES: Final = ResourceType("v1", "namespaces", "Namespace")
SECRETS: Final = ResourceType("v1", "secrets", "Secret")
# A namespace can have thousands of Events. The operator reads only warnings.
EVENTS: Final = ResourceType("v1", "events", "Event", "type=Warning", max_listed=5000)
DISRUPTION_BUDGETS: Final = ResourceType("policy/v1", "poddisruptionbudgets", "PodDisruptionBudget")
NETWORK_POLICIES: Final = ResourceType("networking.k8s.io/v1", "networkpolicies", "NetworkPolicy")
JOBS: Final = ResourceType("batch/v1", "jobs", "Job")
LEASES: Final = ResourceType("coordination.k8s.io/v1", "leases", "Lease")


def resource_of(manifest: Mapping[str, Any]) -> ResourceType:
    """The resource type of an object, from its kind."""
    return _BY_KIND[manifest["kind"]]


def has_labels(obj: Manifest, wanted: Labels) -> bool:
    have = obj["metadata"].get("labels") or {}
    return all(
        have.get(key) in (value if isinstance(value, tuple) else (value,)) for key, value in wanted.items()
    )


def stem_of(name: str) -> str:
    """The name of a StatefulSet's pod or claim without its number; empty for other names."""
    stem, _, number = name.rpartition("-")
    return stem if number.isdecimal() else ""


class KubeReader(Protocol):
    """Reads objects. Every method can raise a KubeError."""

    async def get(self, resource: ResourceType, namespace: str, name: str) -> Manifest | None:
        """The object; None if it doesn't exist. Callers must not change it."""
        ...

    async def list(
        self, resource: ResourceType, namespace: str, *, labels: Labels | None = None, stem: str = ""
    ) -> list[Manifest]:
        """Objects with these labels. With a stem, only those with names like ``stem-0``."""
        ...


class KubeApi(KubeReader, Protocol):
    """What the operator needs from Kubernetes. Every method can raise a KubeError."""

    async def apply(self, manifest: Manifest, *, resource_version: str | None = None) -> Manifest:
        """Server-side apply. Takes over fields that other managers own."""
        ...

    async def create(self, resource: ResourceType, namespace: str, manifest: Manifest) -> Manifest: ...

    async def replace(self, resource: ResourceType, manifest: Manifest) -> Manifest:
        """Replace an object, if its ``metadata.resourceVersion`` is still the current one."""
        ...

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
        """JSON merge patch, applied only if the object still has this uid and version."""
        ...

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
        """Delete the object if it has this uid, together with its dependents unless they are kept."""
        ...


class WatchableApi(KubeApi, Protocol):
    """What a cache needs in addition. A namespace of None stands for all."""

    async def create(
        self, resource: ResourceType, namespace: str, manifest: Manifest, *, is_dry_run: bool = False
    ) -> Manifest:
        """In a dry run, the API server makes all its checks, but stores nothing."""
        ...

    async def replace(
        self, resource: ResourceType, manifest: Manifest, *, is_dry_run: bool = False
    ) -> Manifest: ...

    async def list_all(
        self, resource: ResourceType, namespace: str | None, labels: Labels, trim: Trim = dict
    ) -> Listing:
        """List objects. ``trim`` gets each as it arrives, so they are never all in memory in full."""
        ...

    def watch(
        self, resource: ResourceType, namespace: str | None, labels: Labels, since: int
    ) -> AsyncIterator[Manifest]:
        """Yield the events after version ``since`` until the API server ends the watch.

        Raises KubeError, with code 410 if events may be missing.
        """
        ...


class KubeClient:
    """`WatchableApi` over the `kubernetes` package."""

    def __init__(self, configuration: Configuration) -> None:
        self._client = _new_api_client(configuration, _CONNECTIONS)
        # Each watch holds a connection, so this pool has no limit (0).
        self._watching_client = _new_api_client(configuration, 0)

    async def close(self) -> None:
        await self._client.close()
        await self._watching_client.close()

    async def get(self, resource: ResourceType, namespace: str, name: str) -> Manifest | None:
        check_read(resource.kind, namespace)
        try:
            return whole(await self._call("GET", resource.path(namespace, name)))
        except KubeNotFoundError:
            return None

    async def list(
        self, resource: ResourceType, namespace: str, *, labels: Labels | None = None, stem: str = ""
    ) -> list[Manifest]:
        def trim(obj: Manifest) -> Manifest:
            return obj if not stem or stem_of(obj["metadata"]["name"]) == stem else {}

        items, _version = await self.list_all(resource, namespace, labels or {}, trim)
        return [whole(item) for item in items if item]

    async def list_all(
        self, resource: ResourceType, namespace: str | None, labels: Labels, trim: Trim = dict
    ) -> Listing:
        check_read(resource.kind, namespace)
        # The API server leaves out the type of listed objects.
        kind = {"apiVersion": resource.api_version, "kind": resource.kind}
        path = resource.path(namespace)
        # A page of large objects takes long, so only a silence is a failure.
        timeout = aiohttp.ClientTimeout(total=None, connect=_TIMEOUT_S, sock_read=_TIMEOUT_S)
        items: list[Manifest] = []
        params = {"labelSelector": _selector(labels), "limit": str(_PAGE)}
        if resource.listed_fields:
            params["fieldSelector"] = resource.listed_fields
        while True:
            response = await self._send(self._client, "GET", path, params=params, timeout=timeout)
            with _body_of(response, f"GET {path}") as chunks:
                page = await read_list(chunks, lambda item: trim(admit({**kind, **item})))
            items += page["items"]
            params["continue"] = page["metadata"].get("continue") or ""
            if not params["continue"] or len(items) >= resource.max_listed:
                return items, int(page["metadata"]["resourceVersion"])

    async def watch(
        self, resource: ResourceType, namespace: str | None, labels: Labels, since: int
    ) -> AsyncIterator[Manifest]:
        check_read(resource.kind, namespace)
        path = resource.path(namespace)
        duration_s = random.randint(*_WATCH_S)
        started_s = time.monotonic()
        params = {
            "watch": "true",
            "allowWatchBookmarks": "true",
            "labelSelector": _selector(labels),
            "resourceVersion": str(since),
            "timeoutSeconds": str(duration_s),
        }
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=_TIMEOUT_S, sock_read=_SILENCE_S)
        response = await self._send(self._watching_client, "GET", path, params=params, timeout=timeout)
        with _body_of(response, f"WATCH {path}") as chunks:
            try:
                async for event in read_objects(chunks):
                    if event["type"] == "ERROR":
                        status = event["object"]
                        raise _error("WATCH", path, int(status.get("code") or 500), json.dumps(status))
                    yield {**event, "object": admit({"kind": resource.kind, **event["object"]})}
            except TimeoutError as error:
                raise KubeUnavailableError(f"WATCH {path}: no event in {_SILENCE_S} s", code=410) from error
        # An API server ends its watches early when it stops, and the next one may have a restored store.
        # With 410, the caller lists again. The margin is for the server's own timer, which ends a bit early.
        if time.monotonic() - started_s < 0.9 * duration_s:
            raise KubeUnavailableError(f"WATCH {path}: ended early", code=410)

    async def apply(self, manifest: Manifest, *, resource_version: str | None = None) -> Manifest:
        metadata = dict(manifest["metadata"])
        if resource_version is not None:
            metadata["resourceVersion"] = resource_version
        path = _written_path(resource_of(manifest), metadata["namespace"], metadata["name"])
        return await self._call(
            "PATCH",
            path,
            {**manifest, "metadata": metadata},
            params={"fieldManager": FIELD_MANAGER, "force": "true"},
            content_type="application/apply-patch+yaml",
        )

    async def create(
        self, resource: ResourceType, namespace: str, manifest: Manifest, *, is_dry_run: bool = False
    ) -> Manifest:
        return await self._call(
            "POST", _written_path(resource, namespace), manifest, params=_write_params(is_dry_run)
        )

    async def replace(
        self, resource: ResourceType, manifest: Manifest, *, is_dry_run: bool = False
    ) -> Manifest:
        metadata = manifest["metadata"]
        path = _written_path(resource, metadata["namespace"], metadata["name"])
        return await self._call("PUT", path, manifest, params=_write_params(is_dry_run))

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
        metadata = dict(patch.get("metadata") or {})
        if uid is not None:
            # The server refuses to change an object's uid, so sending the uid makes it a precondition.
            metadata["uid"] = uid
        if resource_version is not None:
            metadata["resourceVersion"] = resource_version
        body = {**patch, "metadata": metadata} if metadata else patch
        return await self._call(
            "PATCH",
            _written_path(resource, namespace, name, subresource),
            body,
            params={"fieldManager": FIELD_MANAGER},
            content_type="application/merge-patch+json",
        )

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
        options: Manifest = {
            "apiVersion": "v1",
            "kind": "DeleteOptions",
            "preconditions": {"uid": uid},
            "propagationPolicy": "Orphan" if keeps_dependents else "Background",
        }
        if grace_s is not None:
            options["gracePeriodSeconds"] = grace_s
        try:
            await self._call("DELETE", _written_path(resource, namespace, name), options)
        except KubeNotFoundError:
            return

    async def _call(
        self,
        method: str,
        path: str,
        body: Manifest | None = None,
        *,
        params: Mapping[str, str] | None = None,
        content_type: str = "application/json",
    ) -> Manifest:
        timeout = aiohttp.ClientTimeout(total=_TIMEOUT_S)
        response = await self._send(
            self._client, method, path, body, params=params, content_type=content_type, timeout=timeout
        )
        with _body_of(response, f"{method} {path}") as chunks:
            (answer,) = [obj async for obj in read_objects(chunks)]
        return admit(answer)

    async def _send(
        self,
        client: ApiClient,
        method: str,
        path: str,
        body: Manifest | None = None,
        *,
        params: Mapping[str, str] | None = None,
        content_type: str = "application/json",
        timeout: aiohttp.ClientTimeout,
    ) -> aiohttp.ClientResponse:
        """Return the response when its headers have arrived. Raise KubeError for an HTTP error status."""
        try:
            request = await client.param_serialize(
                method,
                path,
                query_params=list((params or {}).items()),
                header_params={"Accept": "application/json", "Content-Type": content_type},
                body=body,
                auth_settings=["BearerToken"],
            )
            answer = await client.call_api(*request, _request_timeout=timeout)
            response: aiohttp.ClientResponse = answer.response
            if response.status < 300:
                return response
            text = await response.text()
        except (aiohttp.ClientError, TimeoutError, OSError, ConfigException) as error:
            raise KubeUnavailableError(f"{method} {path}: {error!r}", code=0) from error
        raise _error(method, path, response.status, text)


@contextmanager
def _body_of(response: aiohttp.ClientResponse, request: str) -> Iterator[AsyncIterator[bytes]]:
    try:
        yield response.content.iter_chunked(CHUNK_BYTES)
    except (aiohttp.ClientError, HttpProcessingError, TimeoutError, OSError, ValueError) as error:
        raise KubeUnavailableError(f"{request}: {type(error).__name__}: {error}", code=0) from error
    finally:
        response.close()  # after a complete answer, the connection is back in its pool already


def _written_path(
    resource: ResourceType, namespace: str, name: str | None = None, subresource: str = ""
) -> str:
    check_write(resource.kind, namespace)
    return resource.path(namespace, name, subresource)


def _new_api_client(configuration: Configuration, connections: int) -> ApiClient:
    configuration.connection_pool_maxsize = connections
    client = ApiClient(configuration)
    client.user_agent = FIELD_MANAGER
    return client


def _write_params(is_dry_run: bool) -> dict[str, str]:
    return {"fieldManager": FIELD_MANAGER} | ({"dryRun": "All"} if is_dry_run else {})


def _selector(labels: Labels) -> str:
    return ",".join(
        f"{key} in ({','.join(value)})" if isinstance(value, tuple) else f"{key}={value}"
        for key, value in sorted(labels.items())
    )


def _error(method: str, path: str, status: int, text: str) -> KubeError:
    try:
        answer = json.loads(text)
        message = str(answer.get("message") or text)
        details = answer.get("details") or {}
    except (ValueError, AttributeError):
        message = text
        details = {}
    message = f"{method} {path}: {status} {message[:500]}"
    # A 404 without a name means that the type isn't served, perhaps only for a moment. The object may exist.
    if status == 404 and details.get("name"):
        return KubeNotFoundError(message, code=status)
    if status == 409:
        return KubeConflictError(message, code=status)
    if status in (400, 401, 403, 405, 413, 415, 422):
        return KubeRefusedError(message, code=status)
    return KubeUnavailableError(message, code=status)
