"""What the runtime needs to know about a kind of resource, and what it gives to the kind's passes."""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from kvoperator.base.metrics import Metrics
from kvoperator.clients.archiver import AskArchiver, ask_archiver
from kvoperator.clients.cache import Cache
from kvoperator.clients.connect import ConnectMembers
from kvoperator.clients.events import EventRecorder
from kvoperator.clients.kube import KubeApi, Labels, ResourceType
from kvoperator.clients.zones import Zones
from kvoperator.model.auth import AuthStatus, Permissions
from kvoperator.model.consent import ConsentPolicy
from kvoperator.model.quotas import QuotaCheck
from kvoperator.model.status import Images

__all__ = ["Guard", "Kind", "Reconciler", "Tools"]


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
    kube: KubeApi
    """The API server itself, for reads that must be up to date."""
    connect: ConnectMembers
    events: EventRecorder
    guard: Guard
    default_images: Images
    operator_namespace: str = "kvcluster-system"
    lease_name: str = "kvcluster"
    zones: Zones = field(default_factory=Zones)
    consent: ConsentPolicy = field(default_factory=ConsentPolicy)
    metrics: Metrics = field(default_factory=Metrics)
    clock: Callable[[], float] = time.time
    ask_archiver: AskArchiver = ask_archiver
    lane_wait_s: float | None = None
    """How long a pass waits for the plans of its lanes; None for no limit."""
    known_roles: dict[tuple[str, str], tuple[AuthStatus, Mapping[str, Permissions]]] = field(
        default_factory=dict
    )
    """Each cluster's roles when they were last listed. Listing needs a login, which costs a bcrypt hash."""
    known_quotas: dict[tuple[str, str], QuotaCheck] = field(default_factory=dict)


class Reconciler(Protocol):
    async def run_pass(self, namespace: str, name: str) -> float | None:
        """Make one pass over one object. Return the seconds until the next, or None if nothing is left to do.

        Raises:
            LeadershipLostError: this process may no longer act.
            KubeError: the API server could not be asked.
        """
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
    spread_s: float = 0.0
    """The first pass waits up to this long, so that a new leader doesn't start all passes at once."""
