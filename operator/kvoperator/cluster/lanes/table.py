"""Lists the lanes that run beside the serial lane."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from importlib import import_module
from typing import Any, Final, Generic, TypeVar

from kvoperator.base.kind import Tools
from kvoperator.clients.events import Event
from kvoperator.clients.kube import KubeReader, Labels, ResourceType
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import Context

__all__ = ["USERS_LANE", "Lane", "all_lanes"]

USERS_LANE: Final = "users"
_FOLDERS: Final = (
    "children",
    "certificates",
    "issuer",
    "follow",
    "auth",
    "backup",
    "readers",
    USERS_LANE,
    "quotas",
    "metadata",
)
"""Each has a module `lane` that defines `LANE`."""

_A = TypeVar("_A")


@dataclass(frozen=True, kw_only=True)
class Lane(Generic[_A]):
    """Work on a cluster that goes on while other lanes wait. It has its own type of actions.

    Voters and learners, their pods, volumes and StatefulSet belong to the serial lane. No other lane may
    change them, except for the user's own labels and annotations.
    """

    propose: Callable[[Context, KubeReader], Awaitable[Proposal[_A]]] | None = None
    """Read what the context lacks, and call the lane's pure planner."""
    propose_live: Callable[[Context, Tools], Awaitable[Proposal[_A]]] | None = None
    """Instead of ``propose``, for a lane that asks the members or the API server itself.

    The lane of users also withdraws access here, because ``act`` waits for the status to be written.
    """
    act: Callable[[_A, Context, Tools], Awaitable[Sequence[Event]]]
    """Carry out one action, which must be safe to repeat. Return the Events to post."""
    conditions: tuple[StrEnum, ...] = ()
    """The types of the lane's own conditions. True means that all is well."""
    watched: Mapping[ResourceType, Labels] = field(default_factory=dict)
    """Types that the lane reads from the cache, if the cache doesn't watch them anyway."""

    async def proposal(self, context: Context, kube: KubeReader, tools: Tools) -> Proposal[_A]:
        if self.propose_live is not None:
            return await self.propose_live(context, tools)
        return Proposal() if self.propose is None else await self.propose(context, kube)


def all_lanes() -> dict[str, Lane[Any]]:
    return {folder: import_module(f"{__package__}.{folder}.lane").LANE for folder in _FOLDERS}
