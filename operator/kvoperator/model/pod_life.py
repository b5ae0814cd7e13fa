"""Decides whether a pod is starting, stopping or stuck. All kinds of pods are judged here.

On a cloud, nodes and volumes take minutes, and a single attempt to pull or start often fails. So a failure
counts only once it has lasted or repeated, and a wait only once it has reached the deadline.

`is_failing` describes one attempt. `is_stuck` is the verdict, and `is_node_lost` says that nobody reports.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from math import inf
from typing import Final, TypeVar

from kvoperator.model.reasons import Reason

__all__ = ["LASTING_S", "NODE_WAIT_S", "REPEATS", "ContainerExit", "ExitCode", "PodLife", "judged"]

LASTING_S: Final = 110.0
"""A failure counts once it has lasted this long. By then, the kubelet has made at least four attempts."""
_WARNED_S: Final = 60.0
"""If there are warnings about it, they must have gone on for this long.

The status keeps showing a failed pull while the next one runs, but the warnings stop. Kubernetes drops most
warnings after the first two minutes, so they can't be required for longer.
"""
REPEATS: Final = 3
"""An exit counts at once after this many restarts, which take the kubelet 30 s. So do this many evictions."""
NODE_WAIT_S: Final = 300.0
"""An autoscaler may need this long for a node. Until then, no pod is deleted on the guess that it has one."""
_KILL_S: Final = 30.0
"""A kubelet that works has reported the containers' end this long after the grace period."""
_CLEANUP_S: Final = 300.0
"""It has released the pod's volumes and network this long after the grace period."""


class ExitCode(IntEnum):
    """Exit codes of a member that can no longer use the data on its volume."""

    DATA_LOST = 10
    FOREIGN_DATA = 11
    REMOVED = 12
    DATA_DAMAGED = 13


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerExit:
    """How a container last ended."""

    code: int
    finished_s: float
    message: str = ""
    last_line: str = ""
    """The last line of the full termination message, which may be the tail of the log."""
    is_out_of_memory: bool = False

    @property
    def is_about_data(self) -> bool:
        """Whether a member has exited with an `ExitCode`. It hasn't crashed: it asks to be replaced."""
        return self.code in tuple(ExitCode)


@dataclass(frozen=True, slots=True, kw_only=True)
class PodLife:
    """What Kubernetes reports about a pod. Its main container is the one that does its work."""

    name: str = ""
    uid: str = ""
    phase: str = "Pending"
    node: str = ""
    is_ready: bool = False
    is_terminating: bool = False
    is_running: bool = False
    """The kubelet last reported that the main container runs."""
    is_initializing: bool = False
    """An init container runs, other than a sidecar."""
    is_restoring: bool = False
    """That container is one of the operator's. They may take as long as the data needs."""
    eviction: str = ""
    """Why Kubernetes has ended the pod, if it has."""
    follows_eviction: bool = False
    """A predecessor was evicted before it got ready, and nothing else is wrong. `judged` sets this."""
    waiting_reason: str | None = None
    last_exit: ContainerExit | None = None
    """Of the main container."""
    created_s: float = 0.0
    placed_s: float | None = None
    """Since when the pod has had its node, volumes and network; None while it waits for them."""
    started_s: float = 0.0
    """When the main container started; 0 while it doesn't run."""
    waiting_since_s: float = 0.0
    """When the pod last made a step: it was created, got its node, or ended a container."""
    stop_due_s: float = inf
    """The end of a deleted pod's grace period."""
    cause: Reason | None = None
    message: str = ""
    """Why the pod doesn't run or isn't ready, as text for people. Planners use ``cause`` instead."""
    detail: str = ""
    """The same in the kubelet's words, which may change with each attempt."""
    container: str = ""
    """The container that ``cause`` is about."""
    restarts: int = 0
    """Of that container, or else of the main one."""
    first_warned_s: float = inf
    last_warned_s: float = inf
    """When Kubernetes first and last gave its latest warning about ``cause``; inf if that is unknown."""
    is_stuck: bool = False
    """Waiting probably won't make the pod start or stop. `judged` sets this."""
    is_node_lost: bool = False
    """The node controller has marked the pod, or `judged` has found that its kubelet is gone."""

    @property
    def is_failing(self) -> bool:
        """Whether the last attempt to start has failed. The next one may work."""
        if self.is_running or self.is_terminating:
            return False  # the kubelet reports the containers that it kills as failed
        return _has_unusable_data(self) or (self.cause is not None and self.cause.severity.is_problem)

    @property
    def cannot_stop(self) -> bool:
        """Whether only a forced deletion removes the pod. Its process may still exist."""
        return self.is_node_lost or (self.is_terminating and self.is_stuck)

    @property
    def why_it_stays(self) -> str:
        """`cannot_stop` as text for people, or ""."""
        if self.is_node_lost:
            return "its node is unreachable"
        return "its pod doesn't stop, so its volume may hang" if self.cannot_stop else ""

    def crash_loop(self, since_s: float) -> ContainerExit | None:
        """The main container's failure, if it keeps exiting. It may be running between two crashes."""
        last = self.last_exit
        if last is None or not last.code or self.is_terminating:
            return None
        if self.is_running:
            return last if self.restarts >= REPEATS and last.finished_s > since_s else None
        return last if self.is_stuck and self.is_failing and self.cause in (None, *_EXITS) else None


_EXITS: Final = (Reason.CRASH_LOOP, Reason.OUT_OF_MEMORY, Reason.INIT_FAILED)
_P = TypeVar("_P", bound=PodLife)


def judged(
    pod: _P,
    now_s: float,
    *,
    deadline_s: float = inf,
    failing_since_s: float = inf,
    is_node_ready: bool | None = None,
    evictions: Sequence[str] = (),
) -> _P:
    """The pod with `is_stuck` and `is_node_lost`. If it has neither, it runs, starts or stops normally.

    Args:
        deadline_s: How long a pod may wait for one thing, such as its node.
        failing_since_s: When the operator first saw its present failure.
        is_node_ready: What the Node says; None if nobody has read it.
        evictions: Why each of its predecessors was ended before it got ready.
    """
    # What holds up the present pod says more than the end of the earlier ones.
    if evictions and (pod.eviction or pod.is_terminating or not (pod.cause or pod.is_failing)):
        pod = replace(pod, follows_eviction=True)
    if pod.is_terminating:
        return _judged_while_stopping(pod, now_s - pod.stop_due_s, is_node_ready)
    if pod.follows_eviction and len(evictions) >= REPEATS:
        message = f"its pods keep being evicted: {evictions[-1]}"
        return replace(pod, is_stuck=True, cause=Reason.CONTAINER_FAILED, message=message, detail=message)
    if pod.is_running and not pod.message:
        return pod
    has_repeated = pod.cause in _EXITS and pod.restarts >= REPEATS
    since_s = min(failing_since_s, pod.first_warned_s)
    has_lasted = now_s - since_s >= LASTING_S and pod.last_warned_s - since_s >= _WARNED_S
    is_overdue = not pod.is_restoring and now_s - pod.waiting_since_s >= deadline_s
    is_final = has_lasted or has_repeated or _has_unusable_data(pod)
    return replace(pod, is_stuck=is_overdue or (pod.is_failing and is_final))


def _judged_while_stopping(pod: _P, late_s: float, is_node_ready: bool | None) -> _P:
    # A kubelet that has reported the containers' end may still be unmounting the volumes.
    is_stuck = late_s > (_KILL_S if pod.is_running or pod.is_initializing else _CLEANUP_S)
    is_silent = is_stuck if is_node_ready is None else late_s > _KILL_S and not is_node_ready
    return replace(pod, is_stuck=is_stuck, is_node_lost=pod.is_node_lost or is_silent)


def _has_unusable_data(pod: PodLife) -> bool:
    return pod.last_exit is not None and pod.last_exit.is_about_data
