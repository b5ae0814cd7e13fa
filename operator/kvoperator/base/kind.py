"""What the runtime needs to know about a kind of resource, and what it gives to the kind's passes."""

import time
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Protocol, runtime_checkable

from kvoperator.base.known_auth import KnownAuth
from kvoperator.base.metrics import Metrics
from kvoperator.base.sight import Sight
from kvoperator.clients.archiver import AskArchiver, ask_archiver
from kvoperator.clients.cache import Cache
from kvoperator.clients.connect import ConnectMembers
from kvoperator.clients.events import EventRecorder
from kvoperator.clients.kube import Labels, Manifest, ResourceType, WatchableApi
from kvoperator.clients.nodes import Zones
from kvoperator.clients.pod_judge import PodJudge
from kvoperator.model.consent import ConsentPolicy
from kvoperator.model.quotas import QuotaCheck
from kvoperator.model.status import Images

__all__ = ["Dependent", "Guard", "Kind", "Reconciler", "Tools"]


class Guard(Protocol):
    """Tells whether this process still holds the leader election's Lease, and so may act."""

    @property
    def is_held(self) -> bool: ...

    async def confirm(self, *, is_harmless: bool = False) -> None:
        """Raise LeadershipLostError if the Lease is lost. With ``is_harmless``, send no request to check."""
        ...


@dataclass(slots=True, kw_only=True)
class Tools:
    """The clients and settings that all passes share."""

    cache: Cache
    kube: WatchableApi
    """The API server itself, for reads that must be up to date."""
    connect: ConnectMembers
    events: EventRecorder
    guard: Guard
    default_images: Images
    operator_namespace: str = "kvcluster-system"
    lease_name: str = "kvcluster"
    zones: Zones = field(default_factory=Zones)
    pods: PodJudge = field(default_factory=PodJudge)
    sight: Sight = field(default_factory=Sight)
    consent: ConsentPolicy = field(default_factory=ConsentPolicy)
    metrics: Metrics = field(default_factory=Metrics)
    clock: Callable[[], float] = time.time
    ask_archiver: AskArchiver = ask_archiver
    wake_cluster: Callable[[tuple[str, str]], None] | None = None
    """Starts a pass over the KVCluster with this namespace and name."""
    lane_wait_s: float | None = None
    """How long a pass waits for the plans of its lanes; None for no limit."""
    known_auth: defaultdict[tuple[str, str], KnownAuth] = field(
        default_factory=lambda: defaultdict(KnownAuth)
    )
    known_quotas: dict[tuple[str, str], QuotaCheck] = field(default_factory=dict)


class Reconciler(Protocol):
    async def run_pass(self, namespace: str, name: str) -> float | None:
        """Make one pass over one object. Return the seconds until the next, or None if nothing is left to do.

        Raises:
            LeadershipLostError: this process may no longer act.
            KubeError: the API server could not be asked.
        """
        ...


@runtime_checkable
class Dependent(Protocol):
    """The reconciler of a kind of which one KVCluster may have thousands."""

    async def outdated(self, namespace: str, cluster: str) -> Iterable[tuple[str, str]]:
        """The objects that need a pass, now that this cluster has had one."""
        ...

    async def queue_of(self, namespace: str, name: str) -> Hashable:
        """Passes in one queue get only some of the slots, so that those in other queues can overtake them."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    """A kind of resource. Each of its objects gets a loop of passes."""

    resource: ResourceType
    make_reconciler: Callable[[Tools], Reconciler]
    label: str
    """A change to an object with this label starts a pass over the object that the label names."""
    watched: Mapping[ResourceType, Labels] = field(default_factory=dict)
    """Types that passes read from the cache, if the cache doesn't watch them anyway."""
    shared: tuple[ResourceType, ...] = ()
    """A change to an object of these types that lacks the label starts all passes in its namespace."""
    other_namespaces: Callable[[Cache, ResourceType, Manifest], Iterable[str]] = lambda *_: ()
    """Further namespaces in which a change to this object starts all passes."""
    spread_s: float = 0.0
    """The first pass waits up to this long, so that a new leader doesn't start all passes at once."""
