"""Reads the status of a pod: a member's, an archiver's, a replicator's or a Job's."""

import json
from collections.abc import Mapping
from math import inf
from typing import Any, Final, NamedTuple

from kvoperator.model import names, restore
from kvoperator.model.conditions import Reason
from kvoperator.model.pod_life import REPEATS, ContainerExit, PodLife
from kvoperator.model.status import from_timestamp

__all__ = ["OWN_INIT_CONTAINERS", "ContainerState", "PodState", "error_in"]

OWN_INIT_CONTAINERS: Final = (*restore.INIT_CONTAINERS, names.DETACH_CONTAINER)
_STARTING: Final = ("ContainerCreating", "PodInitializing")
_PULL_FAILURES: Final = (
    "ErrImageNeverPull",
    "ErrImagePull",
    "ImageInspectError",
    "ImagePullBackOff",
    "InvalidImageName",
    "RegistryUnavailable",
)
_GOOD_RUN_S: Final = 600.0
"""After a run of this length, the kubelet too forgets a container's earlier crashes."""


class ContainerState:
    def __init__(self, status: Mapping[str, Any]) -> None:
        state = status.get("state") or {}
        waiting = state.get("waiting") or {}
        self.name: str = status.get("name", "")
        self.is_waiting = "waiting" in state
        self.is_running = "running" in state
        self.has_ended = "terminated" in state
        self.has_started: bool = status.get("started") is True
        """It has passed its startup probe."""
        self.is_unready: bool = status.get("ready") is False
        self.started_s = from_timestamp((state.get("running") or {}).get("startedAt"))
        self.restarts: int = status.get("restartCount", 0)
        self.last_exit = _last_exit(status)
        self.failure = self.last_exit if self.last_exit and self.last_exit.code else None
        self.waiting_reason: str | None = waiting.get("reason")
        self.waiting_text = f"{self.waiting_reason}: {waiting.get('message') or ''}".strip(": ")
        self._image = status.get("image")
        self._last_start_s = from_timestamp(_last_end(status).get("startedAt"))

    @property
    def recent_restarts(self) -> int:
        """`restarts` covers the pod's whole life, and so each reboot of its node."""
        last = self.last_exit
        if last is None or last.is_out_of_memory or not self._last_start_s:
            return self.restarts
        return min(self.restarts, 1) if last.finished_s - self._last_start_s >= _GOOD_RUN_S else self.restarts

    @property
    def refusal(self) -> Reason | None:
        """Why the kubelet can't start the container."""
        if self.waiting_reason in (None, "CrashLoopBackOff", *_STARTING):
            return None
        return Reason.IMAGE_PULL_FAILED if self.waiting_reason in _PULL_FAILURES else Reason.CONTAINER_FAILED

    @property
    def short_waiting_text(self) -> str:
        """`waiting_text` without those messages of the kubelet that change with each attempt."""
        reason = self.waiting_reason or ""
        if reason == "CreateContainerConfigError":
            return self.waiting_text
        return f"{reason}: {self._image}" if reason in _PULL_FAILURES and self._image else reason


class _Explanation(NamedTuple):
    cause: Reason | None = None
    message: str = ""
    """It has no counters or times, because they would change the status in every reconciliation."""
    container: ContainerState | None = None


class PodState:
    """The state of a pod. ``main`` names the container that does its work, which needn't be the first."""

    def __init__(self, pod: Mapping[str, Any] | None, main: str) -> None:
        pod = pod or {}
        self._metadata, self._spec = pod.get("metadata") or {}, pod.get("spec") or {}
        self._status = status = pod.get("status") or {}
        containers = {container.get("name"): container for container in status.get("containerStatuses") or ()}
        self.main = ContainerState(containers.pop(main, {}))
        self.sidecars = [ContainerState(container) for container in containers.values()]
        # A native sidecar is an init container that keeps running. No later container starts before it has.
        self._native = {
            one["name"]
            for one in self._spec.get("initContainers") or ()
            if one.get("restartPolicy") == "Always"
        }
        inits = [ContainerState(init) for init in status.get("initContainerStatuses") or ()]
        self._all_sidecars = [*(init for init in inits if init.name in self._native), *self.sidecars]
        self.init = [init for init in inits if not (init.has_started and init.name in self._native)]
        self.is_terminating = "deletionTimestamp" in self._metadata
        self._conditions = {condition.get("type"): condition for condition in status.get("conditions") or ()}
        scheduled = self._condition("PodScheduled")
        self.ready_changed_s = from_timestamp(self._condition("Ready").get("lastTransitionTime"))
        self._is_unscheduled: bool = scheduled.get("status") == "False"
        self.why_unscheduled: str = (scheduled.get("message") or "") if self._is_unscheduled else ""

    def life(self) -> PodLife:
        """The facts from which `judged` decides."""
        cause, message, container = self._explain()
        created_s = from_timestamp(self._metadata.get("creationTimestamp"))
        ends_s = (one.last_exit.finished_s for one in (self.main, *self.init) if one.last_exit)
        return PodLife(
            name=self._metadata.get("name", ""),
            uid=self._metadata.get("uid", ""),
            phase=self._status.get("phase") or "Pending",
            node=self._spec.get("nodeName") or "",
            is_ready=self._condition("Ready").get("status") == "True",
            is_terminating=self.is_terminating,
            is_running=self.main.is_running,
            is_initializing=any(init.is_running and init.name not in self._native for init in self.init),
            is_restoring=any(init.is_running and init.name in OWN_INIT_CONTAINERS for init in self.init),
            is_node_lost=self._is_node_unreachable(),
            eviction=self._eviction(),
            waiting_reason="Unschedulable" if self._is_unscheduled else self.main.waiting_reason,
            last_exit=self.main.last_exit,
            created_s=created_s,
            placed_s=self._placed_s(created_s, has_tried=container is not None),
            started_s=self.main.started_s,
            waiting_since_s=max(created_s, self.ready_changed_s, *ends_s),
            stop_due_s=from_timestamp(self._metadata["deletionTimestamp"]) if self.is_terminating else inf,
            cause=cause,
            message=message,
            detail=container.waiting_text if container and container.refusal else message,
            container=container.name if container else "",
            restarts=self._restarts(container),
        )

    def _restarts(self, container: ContainerState | None) -> int:
        """An init container starts again only if it has failed, however long that took."""
        return container.restarts if container and container is not self.main else self.main.recent_restarts

    def _condition(self, kind: str) -> Mapping[str, Any]:
        return self._conditions.get(kind) or {}

    def _eviction(self) -> str:
        """The kubelet gives its reason in the status, and the scheduler and a drain in a condition."""
        disruption = self._condition("DisruptionTarget")
        source = disruption if disruption.get("status") == "True" else {}
        source = self._status if self._status.get("phase") == "Failed" and not source else source
        return f"{source.get('reason') or ''}: {source.get('message') or ''}".strip(": ")[:256]

    def _is_node_unreachable(self) -> bool:
        # The node controller sets Ready to False but leaves ContainersReady True. A kubelet can report the
        # same pair, but then gives its own reason.
        ready = self._condition("Ready")
        return ready.get("status") == "Unknown" or (
            ready.get("status") == "False"
            and self._condition("ContainersReady").get("status") == "True"
            and ready.get("reason") in (None, "NodeNotReady")
        )

    def _placed_s(self, created_s: float, *, has_tried: bool) -> float | None:
        if sandbox := self._condition("PodReadyToStartContainers"):
            is_placed = sandbox.get("status") == "True"
            return from_timestamp(sandbox.get("lastTransitionTime")) if is_placed else None
        # That condition can be switched off.
        if has_tried or self.main.last_exit:
            return created_s
        return self.main.started_s if self.main.is_running else None

    def _is_set_up_again(self) -> bool:
        """Whether the pod has lost its sandbox, as in a reboot, which ends its containers."""
        has_sandbox = self._condition("PodReadyToStartContainers").get("status") != "False"
        return not has_sandbox and self._status.get("phase") not in ("Failed", "Succeeded")

    def _explain(self) -> _Explanation:
        """Why the main container doesn't run, or which sidecar keeps the pod from being ready."""
        if reason := self._status.get("reason"):
            text = f"{reason}: {self._status.get('message') or ''}".strip(": ")[:256]
            return _Explanation(self._explain_main().cause, text)
        if self._is_unscheduled:
            is_unbound = "unbound immediate" in self.why_unscheduled
            cause = Reason.VOLUME_PENDING if is_unbound else Reason.UNSCHEDULABLE
            return _Explanation(cause, f"not scheduled: {self.why_unscheduled}"[:256])
        if self.main.is_running:
            return self._explain_sidecars()
        for init in self.init:
            if init.refusal:
                text = f"init container {init.name}: {init.short_waiting_text}"
                return _Explanation(init.refusal, text[:256], init)
            # The last exit stays in the status during the whole next attempt, which may well succeed.
            is_retrying = init.is_running and init.restarts < REPEATS
            if init.failure and not (is_retrying or self._is_set_up_again()):
                # Allow a longer message here: a restore's error ends with the nearest restorable point.
                error = error_in(init.failure.message) or init.failure.code
                return _Explanation(
                    Reason.INIT_FAILED, f"init container {init.name} failed: {error}"[:900], init
                )
            if init.is_running:
                state = "hasn't passed its startup probe" if init.name in self._native else "is running"
                return _Explanation(None, f"init container {init.name} {state}")
        return self._explain_main()

    def _explain_sidecars(self) -> _Explanation:
        sidecar = next((one for one in self._all_sidecars if one.is_unready), None)
        if sidecar is None or self.is_terminating:
            return _Explanation()
        if sidecar.refusal or (sidecar.failure and not sidecar.is_running):
            text = f"container {sidecar.name}: {sidecar.short_waiting_text or 'it has exited'}"
            return _Explanation(sidecar.refusal or Reason.CONTAINER_FAILED, text[:256])
        return _Explanation(None, f"container {sidecar.name} isn't ready")

    def _explain_main(self) -> _Explanation:
        main, failure = self.main, self.main.failure
        if main.refusal:
            return _Explanation(main.refusal, main.short_waiting_text[:256], main)
        if failure is None:
            is_looping = main.waiting_reason == "CrashLoopBackOff"
            return _Explanation(Reason.CRASH_LOOP, "CrashLoopBackOff", main) if is_looping else _Explanation()
        text = f"exited with {failure.code}: {failure.message}".strip(": ")[:256]
        if failure.is_about_data:
            return _Explanation(None, text, main)
        if main.waiting_reason in _STARTING or self._is_set_up_again():
            return _Explanation()
        return _Explanation(
            Reason.OUT_OF_MEMORY if failure.is_out_of_memory else Reason.CRASH_LOOP, text, main
        )


def error_in(message: str) -> str:
    """The error in an agent's termination message. Any other message is returned as it is."""
    try:
        return str(json.loads(message)["error"])
    except (ValueError, TypeError, KeyError):
        return message


def _last_end(container: Mapping[str, Any]) -> Mapping[str, Any]:
    """How the container last ended, even if it is running again; empty if it never has."""
    states = (container.get(name) or {} for name in ("state", "lastState"))
    return next((state["terminated"] for state in states if state.get("terminated")), {})


def _last_exit(container: Mapping[str, Any]) -> ContainerExit | None:
    if not (terminated := _last_end(container)):
        return None
    # If there is no termination message, fall back on the reason, such as OOMKilled. The generic reasons
    # "Completed" and "Error" add nothing to the exit code.
    reason = "" if terminated.get("reason") in ("Completed", "Error") else terminated.get("reason")
    return ContainerExit(
        code=int(terminated.get("exitCode", 0)),
        finished_s=from_timestamp(terminated.get("finishedAt")),
        message=str(terminated.get("message") or reason or "").strip()[:1024],
        last_line=str(terminated.get("message") or "").strip().rpartition("\n")[2],
        is_out_of_memory=reason == "OOMKilled",
    )
