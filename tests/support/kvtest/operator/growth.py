"""Measures all that could grow while an operator runs for years."""

import gc
import json
from collections import Counter, deque

from kvtest.operator.world import World

__all__ = ["outgrown", "sizes"]

_CONTAINERS = (dict, list, set, frozenset, tuple, deque)


def sizes(world: World) -> Counter[str]:
    """Objects and their bytes by kind, series of metrics, and entries in the operator's memory."""
    found = _entries(world.reconciler, world.users, world.snapshots)
    for (plural, _, _), obj in world.kube._objects.items():
        found[plural] += 1
        # A Secret's data swells while an authority is replaced. The calendar counts the authorities.
        found[f"bytes of {plural}"] += len(json.dumps({**obj, "data": None}))
    found["bytes of the status"] = len(json.dumps(world.status()))
    for family in world.reconciler.tools.metrics.registry.collect():
        found["series of metrics"] += len(family.samples)
    return found


def outgrown(first: Counter[str], later: Counter[str]) -> dict[str, tuple[int, int]]:
    """The sizes that have grown by more than longer numbers and rarely used entries explain."""
    return {
        name: (first[name], size)
        for name, size in later.items()
        if size > first[name] * 1.1 + (600 if name.startswith("bytes") else 4)
    }


def _entries(*roots: object) -> Counter[str]:
    """The entries of all containers that the operator's objects hold, by the holder's class."""
    found, seen, waiting = Counter[str](), set(), [(root, "") for root in roots]
    while waiting:
        obj, holder = waiting.pop()
        if id(obj) in seen:
            continue
        seen.add(id(obj))
        if isinstance(obj, _CONTAINERS):
            found[f"entries in {holder}"] += len(obj)
            # A copy of a Kubernetes object counts once. Its bytes are measured in the API server.
            if not (isinstance(obj, dict) and "metadata" in obj):
                waiting += [(one, holder) for one in gc.get_referents(obj)]
        elif _is_of_operator(obj) and not _is_value(obj):
            waiting += [(one, type(obj).__name__) for one in gc.get_referents(obj)]
    return found


def _is_of_operator(obj: object) -> bool:
    """The simulation subclasses some of the operator's classes."""
    return any(kind.__module__.startswith("kvoperator") for kind in type(obj).__mro__)


def _is_value(obj: object) -> bool:
    """Plans and observations are replaced as a whole."""
    return isinstance(obj, str | int) or getattr(getattr(obj, "__dataclass_params__", None), "frozen", False)
