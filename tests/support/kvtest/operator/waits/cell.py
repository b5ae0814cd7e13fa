"""One cell of the matrix: a flow, an obstacle, and the pods that it hits. These rules hold in each:

1. Within `_LIMIT_S`, the flow finishes, or retreats and serves, or shows a problem with its cause and advice.
2. Each command that the status offers helps. None loses a write while a way without loss exists.
3. Once the obstacle is gone or the spec is corrected, the flow goes on within a minute, and then finishes.
4. Whenever Flux's check passes, the edit is in effect.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvoperator.clients.kube import PODS, SNAPSHOTS
from kvoperator.errors import KubeError
from kvoperator.model.reasons import Reason
from kvoperator.snapshot.kind import KIND
from kvtest.operator import advice
from kvtest.operator.cloud import severity
from kvtest.operator.drivers import TRIAL_JOB
from kvtest.operator.gitops import is_ready_for_flux
from kvtest.operator.mistakes import annotate, the_cluster
from kvtest.operator.restores import RestoringWorld
from kvtest.operator.waits.flows import FLOWS, STORAGE, snapshot_status
from kvtest.operator.waits.obstacles import CAUSES, CORRECTION, MENDED_BY_SPEC, Obstacle
from kvtest.operator.world import NAMESPACE, InvariantError

__all__ = ["CELLS", "Cell"]

_LIMIT_S: Final = 1500
"""Two deadlines and five minutes: a retreat's pods may meet the obstacle too."""
_RETREAT_S: Final = 720
"""Until then, a problem in the status doesn't end the wait: the operator may still retreat."""
_SCOPES: Final = {
    "all": list(FLOWS),
    "one": [flow for flow in FLOWS if flow not in ("upgrade-1", "snapshot")],
    # The third pod and all later ones.
    "late": ["upgrade", "recover", "restore", "auto-restore", "storage"],
    # All but the member that may lack the last writes.
    "most": ["restore", "wake"],
    # One member is down before the edit.
    "older": ["scale-out", "upgrade", "storage", "readers"],
}
CELLS: Final = [
    f"{flow}/{kind}/{scope}"
    for scope, flows in _SCOPES.items()
    for flow in flows
    for kind in CAUSES
    if scope in ("all", "late") or kind != "request-refused"
]


class Cell:
    def __init__(self, name: str) -> None:
        self.name = name
        self._flow_name, self._kind, self._scope = name.split("/")
        self._flow = FLOWS[self._flow_name]
        self.longest_outage_s = 0.0
        self.has_ended_alone = False
        """The cluster serves although the obstacle lasts, and nobody has helped."""
        self._has_begun = False
        self._written = (0, 0)
        self._may_lose_writes = False
        """From an advised recovery until it has given up writes."""
        self._was_in_effect = False
        """The edit was in effect before advice was followed, which may replace a member."""

    async def play(self) -> None:
        """Raises InvariantError with the story if a rule is broken."""
        try:
            await self._begin()
            await self._await_end()
            if self._scope == "all" and self._kind in MENDED_BY_SPEC and self._flow_name != "snapshot":
                await self._go_on(lambda: self.world.change_spec(CORRECTION), "the spec is corrected")
            else:
                await self._follow_advice()
                await self._go_on(self._obstacle.end, "the obstacle is gone")
        except InvariantError as error:
            story = [line for line in self.world.log if "patch" not in line][-6:]
            raise InvariantError("\n".join([f"{self.name}: {str(error)[:900]}", *story])) from error

    async def _begin(self) -> None:
        flow, options = (
            self._flow,
            {"replicas": self._flow.replicas, "spec": {"storage": STORAGE, **self._flow.spec}},
        )
        world = self.world = (
            RestoringWorld(1, **options) if flow.is_new else await RestoringWorld.founded(1, **options)
        )
        self._served_s = world.now_s
        if flow.prepare:
            flow.prepare(world)
            await self._run(120)
        victim = "demo-2" if self._scope == "older" else flow.victim
        hits = {"one": victim.__eq__, "older": victim.__eq__, "most": "demo-2".__ne__}
        self._obstacle = Obstacle(
            world, self._kind, hits.get(self._scope, bool), spared=2 * (self._scope == "late")
        )
        self._obstacle.begin()
        if self._scope == "older":
            world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, victim))
            await self._run(660)
        flow.begin(world)
        world.change_spec(flow.edit or {})
        self._has_begun, self._served_s, self.longest_outage_s = True, world.now_s, 0

    async def _await_end(self) -> None:
        if not await self._run(_RETREAT_S, self._is_finished):
            has_ended = await self._run(
                _LIMIT_S - _RETREAT_S, lambda: self._is_finished() or not self._complaint()
            )
            self._require(has_ended, self._complaint())
        self.has_ended_alone = self.world.commit()

    def _complaint(self) -> str:
        """What is wrong with the status of a flow that hasn't finished."""
        world, cause = self.world, CAUSES[self._kind]
        if self._flow_name == "snapshot":
            status = snapshot_status(world)
            is_named = self._kind == "unstoppable" or cause in status.get("message", "")
            return "" if status.get("phase") == "Failed" and is_named else f"the snapshot says {status}"
        ready = world.condition("Ready")
        if self._has_retreated() and world.is_settled():
            error = world.status()["restore"]["error"]
            return "" if cause in error else f"the retreat names no cause: {error}"
        if ready["status"] == "True" or not severity(world).is_problem:
            return "no problem is shown"
        # The condition Degraded is about the voters. In these cases, all of them serve.
        is_trial = ready["message"].startswith(f"Job {TRIAL_JOB}")
        is_serious = not is_trial and ready["reason"] not in ("ReadersUnhealthy", "UpgradeRolledBack")
        if is_serious and world.condition("Degraded")["status"] == "False":
            return "it isn't Degraded"
        if cause not in ready["message"]:
            return "the cause isn't named"
        return "" if advice.remedies(world) or Reason(ready["reason"]).remedy else "there is no advice"

    async def _follow_advice(self) -> None:
        world = self.world
        for _ in range(4):
            remedy = next(iter(advice.remedies(world)), None)
            if remedy is None or world.condition("Ready")["reason"] == "UpgradeRolledBack":
                return  # that advice is for a corrected cause
            is_needless = "recover-from" in remedy["command"] and self._kind != "unattached"
            self._require(not is_needless, "a recovery is advised, although no volume has failed")
            self._may_lose_writes |= "recover-from" in remedy["command"]
            self._was_in_effect |= bool(self._flow.is_done(world))
            advice.run(world, remedy)
            has_helped = await self._run(180, lambda remedy=remedy: remedy not in advice.remedies(world))
            self._require(has_helped, f"this hasn't helped: {remedy['command']}")
            await self._await_next_end()

    async def _await_next_end(self) -> None:
        await self._run(120, self._is_finished)
        is_over = await self._run(_LIMIT_S, lambda: self._is_finished() or not self._complaint())
        self._require(is_over, f"after the advice: {self._complaint()}")

    async def _go_on(self, mend: Callable[[], None], what: str) -> None:
        world = self.world
        mend()

        def has_moved() -> bool:
            ready = world.condition("Ready")
            is_current = ready["observedGeneration"] == the_cluster(world)["metadata"]["generation"]
            has_retreated = ready["reason"] == "UpgradeRolledBack"
            return is_current and (has_retreated or CAUSES[self._kind] not in ready["message"])

        self._require(await self._run(60, has_moved, step_s=5), f"a minute after {what}, nothing has moved")
        if self._flow_name == "snapshot":
            return  # a failed snapshot is final
        for attempt in range(3):
            await self._run(900, lambda: self._is_finished() or self._awaits_retry())
            if self._is_finished():
                return
            if self._flow_name == "recover":  # the advice tries each survivor in turn
                for remedy in advice.remedies(world)[:1]:
                    advice.run(world, remedy)
            if self._flow_name == "restore":
                world.ask_for_restore(revision=2 + attempt)
            annotate(world, "kvcluster.dev/retry-upgrade", str(attempt + 7))
            await self._run(10)
        self._require(False, f"it doesn't finish after {what}")

    def _awaits_retry(self) -> bool:
        is_rolled_back = self.world.condition("Ready")["reason"] == "UpgradeRolledBack"
        return is_rolled_back or (self._has_retreated() and self.world.is_settled())

    def _has_retreated(self) -> bool:
        return self.world.status().get("restore", {}).get("phase") == "Failed"

    def _is_finished(self) -> bool:
        is_asleep = self.world.is_hibernated() and self.world.condition("Hibernated").get("status") == "True"
        return (is_asleep or self.world.is_settled()) and bool(self._flow.is_done(self.world))

    async def _run(self, limit_s: float, is_done: Callable[[], object] = bool, step_s: int = 30) -> bool:
        """Let time pass, in long steps while nothing happens. Return whether ``is_done`` came to hold."""
        world, end_s, quiet_turns = self.world, self.world.now_s + limit_s, 0
        while world.now_s < end_s:
            logged, running = len(world.log), len(world.processes)
            world.now_s += step_s if quiet_turns >= 5 else 2
            await self._turn()
            is_busy = any("patchstatus" not in line for line in world.log[logged:]) or running != len(
                world.processes
            )
            quiet_turns = 0 if is_busy and not world.forbidden else quiet_turns + 1
            if is_done():
                return True
        return False

    async def _turn(self) -> None:
        world = self.world
        world.run_controllers()
        world.lifecycle.run_snapshot_jobs(world, NAMESPACE)
        if world.commit() or world.is_hibernated():
            self._served_s = world.now_s
        self.longest_outage_s = max(self.longest_outage_s, world.now_s - self._served_s)
        await world.operator_pass()
        for snapshot in list(world.kube.all(SNAPSHOTS, NAMESPACE)):
            with suppress(KubeError):
                await KIND.make_reconciler(world.reconciler.tools).run_pass(
                    NAMESPACE, snapshot["metadata"]["name"]
                )
        world.check()
        if cluster := world.cluster:
            former_id, committed = self._written
            if cluster.id == former_id and cluster.committed < committed:
                self._require(self._may_lose_writes, "a write is lost")
                self._may_lose_writes = False
            self._written = cluster.id, cluster.committed
        if self._has_begun and self._flow.edit and is_ready_for_flux(the_cluster(world)):
            is_in_effect = self._was_in_effect or self._flow.is_done(world)
            self._require(is_in_effect, "Flux's check passes, but the edit isn't in effect")

    def _require(self, holds: object, problem: str) -> None:
        if not holds:
            ready = self.world.condition("Ready")
            raise InvariantError(f"{problem}. {ready.get('reason')}: {ready.get('message')}")
