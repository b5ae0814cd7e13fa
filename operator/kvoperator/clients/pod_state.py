"""Reads the pod status of a member, an archiver, a follower or a snapshot's Job."""

import json
from collections.abc import Mapping
from typing import Any, Final

from kvoperator.model.causes import is_about_timeout, pod_cause_in
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import ContainerExit, ExitCode
from kvoperator.model.status import from_timestamp

__all__ = ["ContainerState", "PodState", "error_in"]

_STARTING: Final = (None, "ContainerCreating", "PodInitializing")


class ContainerState:
    def __init__(self, status: Mapping[str, Any]) -> None:
        state = status.get("state") or {}
        waiting = state.get("waiting") or {}
        self.name: str = status.get("name", "")
        self.is_waiting = "waiting" in state
        self.is_running = "running" in state
        self.has_ended = "terminated" in state
        self.started_s = from_timestamp((state.get("running") or {}).get("startedAt"))
        self.restarts: int = status.get("restartCount", 0)
        self.last_exit = _last_exit(status)
        self.failure = self.last_exit if self.last_exit and self.last_exit.code else None
        self.waiting_reason: str | None = waiting.get("reason")
        self.is_stuck = self.waiting_reason not in _STARTING
        self.waiting_text = f"{self.waiting_reason}: {waiting.get('message') or ''}".strip(": ")
        self._image = status.get("image")

    @property
    def cannot_start(self) -> bool:
        """Whether the container is stuck, and not just waiting for a retry after a crash or a timeout."""
        is_retried = self.waiting_reason == "CrashLoopBackOff" or is_about_timeout(self.waiting_text)
        return self.is_stuck and not is_retried

    @property
    def short_waiting_text(self) -> str:
        """`waiting_text` without the kubelet's message, which changes with each attempt."""
        reason = self.waiting_reason or ""
        return f"{reason}: {self._image}" if "Image" in reason and self._image else reason


class PodState:
    """The state of a pod. ``main`` names the container that does its work, which needn't be the first."""

    def __init__(self, pod: Mapping[str, Any] | None, main: str) -> None:
        pod = pod or {}
        self._status = status = pod.get("status") or {}
        containers = {container.get("name"): container for container in status.get("containerStatuses") or ()}
        self.main = ContainerState(containers.pop(main, {}))
        self.sidecars = [ContainerState(container) for container in containers.values()]
        self.init = [ContainerState(container) for container in status.get("initContainerStatuses") or ()]
        self.is_terminating = "deletionTimestamp" in pod.get("metadata", ())
        conditions = {condition.get("type"): condition for condition in status.get("conditions") or ()}
        ready, scheduled = conditions.get("Ready") or {}, conditions.get("PodScheduled") or {}
        self.is_ready: bool = ready.get("status") == "True"
        self.ready_changed_s = from_timestamp(ready.get("lastTransitionTime"))
        self.is_unscheduled: bool = scheduled.get("status") == "False"
        self.why_unscheduled: str = (scheduled.get("message") or "") if self.is_unscheduled else ""
        # Detect a failed node from the pod alone. The node controller sets Ready to False but leaves
        # ContainersReady True. A kubelet can report the same pair, but then gives its own reason.
        self.is_node_unreachable: bool = ready.get("status") == "Unknown" or (
            ready.get("status") == "False"
            and (conditions.get("ContainersReady") or {}).get("status") == "True"
            and ready.get("reason") in (None, "NodeNotReady")
        )

    @property
    def waiting_reason(self) -> str | None:
        if self.is_unscheduled:
            return "Unschedulable"
        if self.main.waiting_reason == "PodInitializing" and all(
            container.is_waiting for container in self.init
        ):
            return "ContainerCreating"  # it may wait for a volume, like a pod without init containers
        return self.main.waiting_reason

    def crash(self, since_s: float) -> ContainerExit | None:
        """The main container's failure, if it doesn't run, or has failed again after ``since_s``."""
        main = self.main
        if main.failure is None or self.is_terminating:
            return None
        is_looping = main.restarts > 1 and main.failure.finished_s > since_s
        return main.failure if is_looping or not main.is_running else None

    def explain(self) -> tuple[Reason | None, str]:
        """Why a member's pod doesn't serve, and one line that says so.

        The line contains no counters or times, because they would change the status in every pass.
        """
        main = self.main
        cause = self._main_cause()
        if reason := self._status.get("reason"):
            text = f"{reason}: {self._status.get('message') or ''}".strip(": ")[:256]
            return cause or pod_cause_in(text), text
        if self.is_unscheduled:
            cause = (
                Reason.VOLUME_PENDING if "unbound immediate" in self.why_unscheduled else Reason.UNSCHEDULABLE
            )
            return cause, f"not scheduled: {self.why_unscheduled}"[:256]
        for init in self.init:
            if init.failure:
                # Allow a longer message here: a restore's error ends with the nearest restorable point.
                error = error_in(init.failure.message) or init.failure.code
                return Reason.INIT_FAILED, f"init container {init.name} failed: {error}"[:900]
            if init.waiting_reason and init.waiting_reason != "PodInitializing":
                text = f"init container {init.name}: {init.short_waiting_text}"
                return pod_cause_in(init.waiting_reason) or cause, text[:256]
        if main.is_running:
            return None, ""
        if main.failure:
            return cause, f"exited with {main.failure.code}: {main.failure.message}".strip(": ")[:256]
        if main.is_stuck:
            return cause, main.short_waiting_text[:256]
        return None, next(
            (
                f"init container {container.name} is running"
                for container in self.init
                if container.is_running
            ),
            "",
        )

    def _main_cause(self) -> Reason | None:
        reason, failure = self.main.waiting_reason, self.main.failure
        if reason and (cause := pod_cause_in(reason)):
            return cause
        # A member that exits with an `ExitCode` hasn't crashed: it asks to be replaced.
        if failure is None or failure.code in tuple(ExitCode):
            return None
        return Reason.OUT_OF_MEMORY if failure.is_out_of_memory else Reason.CRASH_LOOP


def error_in(message: str) -> str:
    """The error in an agent's termination message. Any other message is returned as it is."""
    try:
        return str(json.loads(message)["error"])
    except (ValueError, TypeError, KeyError):
        return message


def _last_exit(container: Mapping[str, Any]) -> ContainerExit | None:
    """How the container last ended, even if it is running again."""
    for state_field in ("state", "lastState"):
        terminated = (container.get(state_field) or {}).get("terminated")
        if terminated is not None:
            # If there is no termination message, fall back on the reason, such as OOMKilled. The generic
            # reasons "Completed" and "Error" add nothing to the exit code.
            reason = "" if terminated.get("reason") in ("Completed", "Error") else terminated.get("reason")
            return ContainerExit(
                code=int(terminated.get("exitCode", 0)),
                finished_s=from_timestamp(terminated.get("finishedAt")),
                message=str(terminated.get("message") or reason or "").strip()[:1024],
                last_line=str(terminated.get("message") or "").strip().rpartition("\n")[2],
                is_out_of_memory=reason == "OOMKilled",
            )
    return None
