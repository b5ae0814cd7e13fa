"""Runs the code of `kubectl kv status` on a simulated world, at that world's time."""

from collections.abc import Coroutine
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from kvclient.errors import ConnectionFailedError
from kvnode.pb.rpc_pb2 import StatusResponse
from kvoperator.clients.kube import CLUSTERS, PODS, SERVICES
from kvoperator.model.status import to_timestamp
from kvoperator.plugin import facts, freshness
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.kubectl import Json, Kubectl, KubectlError
from kvtest.operator.world import NAME, NAMESPACE
from kvtools.ctl import endpoint as ctl_endpoint

if TYPE_CHECKING:
    from kvtest.operator.site import Site

__all__ = ["plugin_facts"]


def plugin_facts(world: "Site", *, forbidden: tuple[str, ...] = (), skew_s: float = 0) -> Json:
    """``forbidden`` may have "leases", "services" and "portforward". The user's clock is ``skew_s`` ahead."""
    pauses_s = []
    clock = SimpleNamespace(time=lambda: world.now_s + sum(pauses_s) + skew_s, sleep=pauses_s.append)

    def authorize(what: str) -> None:
        if what in forbidden:
            raise KubectlError(f"(Forbidden): {what}")

    def lease() -> Json:
        authorize("leases")
        renewed_s = world.now_s + sum(pauses_s) if world.has_operator else world.now_s - 20
        return {"spec": {"holderIdentity": "operator", "renewTime": to_timestamp(renewed_s)}}

    def services() -> list[Json]:
        authorize("services")
        return [*filter(None, [world.kube.find(SERVICES, NAMESPACE, NAME)])]

    pods = {pod["metadata"]["name"]: pod for pod in world.kube.all(PODS, NAMESPACE)}
    session = SimpleNamespace(
        cluster=Cluster(_Kubectl(lease=lease, services=services), world.kube.find(CLUSTERS, NAMESPACE, NAME)),
        pods=pods,
        client=lambda: authorize("portforward") or _Client(world, pods),
    )
    with (
        patch.object(freshness, "time", clock),
        patch.object(facts, "asyncio", SimpleNamespace(run=_run)),
        patch.object(ctl_endpoint, "asyncio", SimpleNamespace(gather=_gather)),
    ):
        return facts.collect(session)


def _run(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Simulated members answer at once. A thread with an event loop would take a fifth of a hunt's time."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("the command waits for something that is not simulated")


async def _gather(*coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
    return [await one for one in coroutines]


@dataclass
class _Kubectl(Kubectl):
    lease: Any = None
    services: Any = None

    def _objects(self, *arguments: str, stdin: object = None) -> list[Json]:
        if "services" in arguments:
            return self.services()
        return [self.lease()] if any(one.startswith("leases") for one in arguments) else []


class _Client(AbstractAsyncContextManager):
    def __init__(self, world: "Site", pods: dict[str, Json]) -> None:
        self._world, self.maintenance = world, self
        self.endpoints = {f"http://{name}.demo-peers": pod["metadata"]["uid"] for name, pod in pods.items()}

    async def __aexit__(self, *_: object) -> None:
        pass

    async def status(self, endpoint: str, timeout_s: float) -> StatusResponse:
        cluster, process = self._world.cluster, self._world.processes.get(self.endpoints[endpoint])
        if process is None:
            raise ConnectionFailedError([(endpoint, "connection refused")])
        header = {"revision": cluster.committed, "member_id": process.member_id}
        return StatusResponse(header=header, leader=cluster.leader or 0)
