"""Gives `judged` what a pod's status lacks: its past, that of its predecessors, and its node's readiness.

Only some Events say when a failure began, and an evicted pod is soon gone. So the operator remembers both.
After a restart of the operator, it starts again, which only delays a verdict.
"""

from dataclasses import replace
from functools import partial
from math import inf
from typing import Final, NamedTuple, TypeVar

from kvoperator.clients.kube import KubeReader
from kvoperator.clients.nodes import is_node_deleted, is_node_ready
from kvoperator.model.observed import Observed, ObservedPod
from kvoperator.model.pod_life import LASTING_S, REPEATS, PodLife, judged
from kvoperator.model.spec import ClusterSpec

__all__ = ["PodJudge"]

_FORGET_S: Final = 900.0
"""A failure that nobody has seen for this long belonged to an object that is gone."""

_P = TypeVar("_P", bound=PodLife)


class _Failure(NamedTuple):
    kind: object
    first_s: float
    seen_s: float
    warned_s: tuple[float, float] = inf, inf
    """The times of its first and last warning. They are kept, because a read of the Events may fail."""


class _Succession(NamedTuple):
    """The pods that have had one name and template since one of them was last ready."""

    template: object
    latest: PodLife
    seen_s: float
    evictions: tuple[str, ...] = ()


class PodJudge:
    def __init__(self) -> None:
        self._failures: dict[str, _Failure] = {}
        """By the uid of a pod, or of the StatefulSet or Job whose pod is missing."""
        self._successions: dict[tuple[str, str], _Succession] = {}
        """By the uid of the KVCluster or Job, and the pod's name."""

    async def judge(
        self, pod: _P, kube: KubeReader, now_s: float, deadline_s: float, *, owner_uid: str
    ) -> _P:
        first_s = self._first_seen_s(pod.uid, (pod.cause, pod.container) if pod.is_failing else None, now_s)
        if failure := self._failures.get(pod.uid):
            if pod.last_warned_s < inf:
                self._failures[pod.uid] = failure._replace(warned_s=(pod.first_warned_s, pod.last_warned_s))
            else:
                pod = replace(pod, first_warned_s=failure.warned_s[0], last_warned_s=failure.warned_s[1])
        is_late = pod.node and now_s > pod.stop_due_s
        return judged(
            pod,
            now_s,
            deadline_s=deadline_s,
            failing_since_s=first_s,
            is_node_ready=await is_node_ready(pod.node, kube) if is_late else None,
            evictions=self._evictions((owner_uid, pod.name), pod, now_s),
        )

    def _evictions(self, key: tuple[str, str], pod: PodLife, now_s: float) -> tuple[str, ...]:
        """Note the pod. Return why its predecessors were evicted."""
        known = self._successions.pop(key, None)
        if pod.is_ready:
            return ()
        self._successions = {k: one for k, one in self._successions.items() if now_s - one.seen_s < _FORGET_S}
        template = (pod.spec_hash, pod.restore.step) if isinstance(pod, ObservedPod) else None
        evictions: tuple[str, ...] = ()
        if known is not None and known.template == template:
            evictions, last = known.evictions, known.latest
            # A StatefulSet replaces an evicted pod within milliseconds, while a deleted one takes seconds.
            has_vanished = not last.is_terminating and (last.is_running or last.is_initializing)
            if last.uid != pod.uid and (last.eviction or has_vanished):
                evictions = (*evictions, last.eviction or "see their Events")[-REPEATS:]
            elif last.uid == pod.uid and not pod.eviction:
                pod = replace(pod, eviction=last.eviction)
        self._successions[key] = _Succession(template, pod, now_s, evictions)
        return evictions

    def is_creation_stuck(self, owner_uid: str, warning: str | None, now_s: float, deadline_s: float) -> bool:
        """Whether a StatefulSet or Job has failed for too long to create a pod.

        ``warning`` is its latest one, or None if it needn't or can't create a pod now.
        """
        first_s = self._first_seen_s(owner_uid, None if warning is None else bool(warning), now_s)
        return warning is not None and now_s - first_s >= (LASTING_S if warning else deadline_s)

    async def add_to(self, observed: Observed, spec: ClusterSpec, kube: KubeReader, now_s: float) -> Observed:
        """Judge the pods of the voters, learners and readers."""
        deadline_s = spec.progress_deadline_s
        judge = partial(self.judge, kube=kube, now_s=now_s, deadline_s=deadline_s, owner_uid=observed.uid)
        pods = [await judge(pod) for pod in observed.pods]
        if spec.lost_node_timeout_s is not None:
            pods = [await _with_last_node(pod, observed, kube) for pod in pods]
        readers = {n: await judge(pod) for n, pod in observed.readers.pods.items()}
        if workload := observed.workload:
            warning = workload.warning if _lacks_pod(observed, workload.replicas) else None
            is_stuck = self.is_creation_stuck(workload.uid, warning, now_s, deadline_s)
            workload = replace(workload, is_stuck=is_stuck)
        return replace(
            observed, pods=tuple(pods), readers=replace(observed.readers, pods=readers), workload=workload
        )

    def _first_seen_s(self, uid: str, kind: object, now_s: float) -> float:
        """Note the object's present kind of failure, or None. Return when that first appeared."""
        known = self._failures.pop(uid, None)
        if kind is None:
            return now_s
        self._failures = {key: one for key, one in self._failures.items() if now_s - one.seen_s < _FORGET_S}
        is_same = known is not None and known.kind == kind
        failure = known._replace(seen_s=now_s) if known and is_same else _Failure(kind, now_s, now_s)
        self._failures[uid] = failure
        return failure.first_s


def _lacks_pod(observed: Observed, replicas: int) -> bool:
    """Whether a pod is missing that the StatefulSet could create. It must wait for a deleted PVC to go."""
    waiting = {claim.ordinal for claim in observed.claims if claim.is_terminating}
    present = {pod.ordinal for pod in observed.pods}
    return sum(ordinal < replicas for ordinal in waiting | present) < replicas


async def _with_last_node(pod: ObservedPod, observed: Observed, kube: KubeReader) -> ObservedPod:
    """A cloud deletes the Node of a lost machine, and its pods. Their successors can't be scheduled."""
    node = observed.status.member_nodes.get(pod.ordinal)
    if node and pod.is_pinned and await is_node_deleted(node, kube):
        return replace(pod, is_last_node_deleted=True)
    return pod
