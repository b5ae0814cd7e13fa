"""Compares what the status and `kubectl kv status` claim with the simulated world."""

from collections.abc import Iterator
from math import inf
from typing import TYPE_CHECKING, Final

from kvoperator.clients.kube import CLUSTERS, PODS
from kvtest.operator.status_command import plugin_facts
from kvtest.operator.world import NAME, NAMESPACE, InvariantError

if TYPE_CHECKING:
    from kvtest.operator.site import Site

__all__ = ["Truth"]

_CHANCES: Final = 8
_GRACE_S: Final = 15
"""A claim may be false for so many passes and seconds: watches lag, and requests fail."""
_UNITS_S: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}


class Truth:
    def __init__(self, world: "Site") -> None:
        self._world = world
        self.chances = 0
        self._false_since: dict[str, tuple[int, float]] = {}

    def check(self) -> None:
        world = self._world
        # Without an operator, only its age can speak against a status.
        claims = [*(self._of_status() if world.has_operator else ()), *self._of_plugin()]
        now = self.chances, world.now_s
        self._false_since = {text: self._false_since.get(text, now) for text, holds in claims if not holds}
        for text, (chances, since_s) in self._false_since.items():
            if self.chances - chances >= _CHANCES and world.now_s - since_s >= _GRACE_S:
                raise InvariantError(f"a false claim: {text}. {world.describe()}")

    def serves(self, *, without: str | None = None) -> bool:
        """Whether a majority of the voters runs outside this node or zone."""
        world, running = self._world, set()
        for pod in world.kube.all(PODS, NAMESPACE):
            node, process = pod["spec"].get("nodeName"), world.processes.get(pod["metadata"]["uid"])
            if process is not None and without not in (node, world.zones[node]):
                running.add(process.member_id)
        return sum(one.id in running for one in world.voters()) > len(world.voters()) // 2

    def survives(self, unit: str) -> bool:
        zones = self._world.zones
        return all(self.serves(without=one) for one in (zones if unit == "Node" else zones.values()))

    def _archive_age_s(self) -> float:
        end = self._world.archiver.end(self._world)
        return self._world.now_s - end.time_s if end else inf

    def _of_status(self) -> Iterator[tuple[str, bool]]:
        """Each claim, and whether it is true."""
        world, status = self._world, self._world.status()
        good = {one["type"] for one in status.get("conditions", ()) if one["status"] == "True"}
        if good & {"Available", "Ready"}:
            yield "a quorum runs", self.serves()
        for one in status.get("members", ()):
            if one["health"] == "Healthy":
                yield f"{one['name']} is healthy", int(one["id"], 16) in world.running_ids()
        for kind, unit in (("Redundant", "Node"), ("ZoneRedundant", "Zone")):
            if kind in good:
                yield kind, self.survives(unit)
        if "Following" in good:
            yield "the standby keeps up", world.now_s - world.follower.caught_up_s <= 60
        if "AuthenticationReady" in good and self.serves():
            yield "authentication is on", world.accounts.is_enabled
        readers = status.get("readers", {}).get("readyReplicas", 0)
        yield "so many readers exist", readers <= len(world.readers.pods(world))
        lag_s = status.get("backup", {}).get("lagSeconds")
        if lag_s is not None and world.condition("BackupReady").get("reason") != "Suspended":
            yield "the backup's lag", self._archive_age_s() <= 2 * lag_s + 30
        yield from self._of_summary("kubectl get", world.condition("Ready").get("reason"), status)

    def _of_plugin(self) -> Iterator[tuple[str, bool]]:
        facts = plugin_facts(self._world)
        if facts["serves"]:
            yield "kubectl kv: the cluster serves", self.serves()
        if not facts["problems"]:
            yield "kubectl kv: no problems, so an operator runs", self._world.has_operator
        yield from self._of_summary("kubectl kv", facts["status"], facts)

    def _of_summary(self, source: str, reason: str | None, shown: dict) -> Iterator[tuple[str, bool]]:
        world, unit, bound = self._world, shown.get("survives"), shown.get("writesAtRisk", "")
        if unit in ("Node", "Zone"):
            yield f"{source}: it survives a {unit}", self.survives(unit)
        if bound.startswith("<"):
            yield (
                f"{source}: {bound} at risk",
                self._archive_age_s() <= int(bound[1:-1]) * _UNITS_S[bound[-1]],
            )
        if reason != "AllGood":
            return
        yield f"{source}: AllGood, so it survives a node", self.survives("Node")
        is_superseded = world.cluster is not None and world.cluster.id in world.superseded
        yield f"{source}: AllGood, so no other cluster has its place", not is_superseded
        if world.kube.find(CLUSTERS, NAMESPACE, NAME)["spec"].get("backup"):
            yield f"{source}: AllGood, so it is backed up", self._archive_age_s() <= 60
            yield f"{source}: AllGood, so no archive has other data", not world.abandoned_archives()
