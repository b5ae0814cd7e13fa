"""The part of the Kubernetes API that the operator uses: read, watch, apply, guarded patch and delete.

Objects are plain dicts, because the `kubernetes` package's models take more memory than the rest of the
operator. `KubeApi` is the interface. `clients.kube_http` implements it, and so do the tests' fakes.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass
from math import inf
from typing import Any, Final, Protocol
from urllib.parse import quote

from kvoperator.errors import KubeRefusedError
from kvoperator.model.names import API_VERSION, is_name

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
