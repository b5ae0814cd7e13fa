"""How long pods and volumes of the simulation stay in each state, and how often a start fails once."""

from dataclasses import dataclass
from typing import Final

__all__ = ["BRIEF", "SLOW", "Pace", "Span", "pace_of_seed"]

Span = tuple[float, float]


@dataclass(frozen=True, slots=True)
class Pace:
    """The least and the most seconds of each state. Each state lasts for at least one sync."""

    node_s: Span = (0, 0)
    provision_s: Span = (0, 0)
    attach_s: Span = (0, 0)
    pull_s: Span = (0, 0)
    init_s: Span = (0, 0)
    dns_s: Span = (0, 0)
    """From a member's start until it answers."""
    stop_s: Span = (0, 0)
    """From a pod's deletion until its object is gone."""
    claim_stop_s: Span = (0, 0)
    """From the end of its last pod until a deleted PVC is gone."""
    grow_s: Span = (0, 0)
    """Of a volume, and then again of its file system."""
    new_node_odds: float = 0.0
    hiccup_odds: float = 0.0
    """That one attempt fails: to provision, to get an address, to pull, or to create a container."""
    lag_odds: float = 0.0
    """That a watch holds its events back for one more reconciliation."""
    busy_odds: float = 0.0
    """That a request is answered with 429."""
    turn_s: int = 1
    """The time between two reconciliations of `World.settle`."""


BRIEF: Final = Pace()
SLOW: Final = Pace(
    node_s=(60, 240),
    provision_s=(5, 60),
    attach_s=(10, 120),
    pull_s=(10, 150),
    init_s=(5, 40),
    dns_s=(0, 30),
    stop_s=(2, 100),
    claim_stop_s=(0, 150),
    grow_s=(10, 200),
    new_node_odds=0.5,
    hiccup_odds=0.3,
    turn_s=10,
)
"""A good but slow day on a cloud."""


def pace_of_seed(seed: int) -> Pace:
    """Every third seed of a randomized test runs on a slow cloud."""
    return SLOW if seed % 3 == 2 else BRIEF
