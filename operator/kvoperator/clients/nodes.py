"""Reads the nodes of pods: their zones, cordons and readiness. One by one, because there may be thousands."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Final

from kvoperator.clients.kube import KubeReader, Manifest, ResourceType
from kvoperator.errors import KubeError, KubeRefusedError
from kvoperator.model.observed import LABEL_ZONE, Observed

__all__ = ["Zones", "is_node_deleted", "is_node_ready", "with_cordons"]

_NODES: Final = ResourceType("v1", "nodes", "Node")
_CACHE_TTL_S: Final = 600.0
"""A node never moves, but it may get its label late."""
_RETRY_S: Final = 15.0
_TIMEOUT_S: Final = 2.0
"""Reading a node delays the cluster's reconciliation, including repairs, at most this long."""


class Zones:
    def __init__(self) -> None:
        self._known: dict[str, tuple[str, float]] = {}
        """Each node's zone, and when to read it again. An unknown zone is empty."""

    async def add_to(self, observed: Observed, kube: KubeReader, now_s: float) -> Observed:
        """Fill in the zones that Kubernetes hasn't put on the pods themselves."""
        nodes = sorted({pod.node for pod in observed.pods if pod.node and not pod.zone})
        if due := [node for node in nodes if self._known.get(node, ("", 0.0))[1] <= now_s]:
            self._known = {
                node: entry for node, entry in self._known.items() if now_s < entry[1] + _CACHE_TTL_S
            }
            await asyncio.gather(*(self._read(node, kube, now_s) for node in due))
        pods = (replace(pod, zone=pod.zone or self._zone_of(pod.node)) for pod in observed.pods)
        return replace(observed, pods=tuple(pods)) if nodes else observed

    def _zone_of(self, node: str) -> str:
        return self._known.get(node, ("", 0.0))[0]

    async def _read(self, node: str, kube: KubeReader, now_s: float) -> None:
        try:
            live = await _get(node, kube)
        except KubeRefusedError:
            live = None  # an operator that is limited to some namespaces may not read nodes
        except (KubeError, TimeoutError):
            self._known[node] = self._zone_of(node), now_s + _RETRY_S
            return
        labels = (live and live["metadata"].get("labels")) or {}
        self._known[node] = labels.get(LABEL_ZONE, ""), now_s + _CACHE_TTL_S


async def with_cordons(observed: Observed, kube: KubeReader) -> Observed:
    """Read the nodes of the pods that may be restarted as sick."""
    if not (observed.ailments or observed.lost_by_leader):
        return observed
    nodes = sorted({pod.node for pod in observed.pods if pod.node and pod.is_drained})
    return replace(observed, cordoned=frozenset([node for node in nodes if await _is_cordoned(node, kube)]))


async def _is_cordoned(node: str, kube: KubeReader) -> bool:
    try:
        live = await _get(node, kube)
    except KubeRefusedError:
        return False  # or an operator that is limited to some namespaces would never restart a pod
    except (KubeError, TimeoutError):
        return True  # until a later pass knows better
    return bool(live and live.get("spec", {}).get("unschedulable"))


async def is_node_ready(node: str, kube: KubeReader) -> bool | None:
    """Whether the node's kubelet reports; None if that is unknown."""
    live = None
    with suppress(KubeError, TimeoutError):
        live = await _get(node, kube)
    conditions = ((live or {}).get("status") or {}).get("conditions") or ()
    return next((one.get("status") == "True" for one in conditions if one.get("type") == "Ready"), None)


async def is_node_deleted(node: str, kube: KubeReader) -> bool:
    """False also if that is unknown."""
    with suppress(KubeError, TimeoutError):
        return await _get(node, kube) is None
    return False


async def _get(node: str, kube: KubeReader) -> Manifest | None:
    async with asyncio.timeout(_TIMEOUT_S):
        return await kube.get(_NODES, "", node)
