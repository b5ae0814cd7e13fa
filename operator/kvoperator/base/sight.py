"""Tells whether this operator is *blind*: it reaches no cluster's quorum, although the pods are Ready.

The fault may then be in its own node's network, and another operator may do better.
"""

from kvoperator.model.observed import Observed

__all__ = ["Sight"]


class Sight:
    def __init__(self) -> None:
        self._reached: set[tuple[str, str]] = set()
        self._missed: dict[tuple[str, str], tuple[float, float]] = {}
        """The times of the first and the latest of the passes in a row that missed a cluster's quorum."""

    def note(self, observed: Observed, now_s: float) -> None:
        key, members = (observed.namespace, observed.name), observed.status.member_ids
        since_s, _ = self._missed.get(key, (now_s, now_s))
        was_reaching = self.reaches_a_quorum
        self.forget(*key)
        ready = {pod.ordinal for pod in observed.pods if pod.is_ready and not pod.is_terminating}
        # A member list proves nothing: it may come from the one member on the operator's own node.
        if 2 * len(observed.statuses.keys() | observed.ailments.keys()) > len(members):
            self._reached.add(key)
        elif 2 * len(ready.intersection(members)) > len(members) and not observed.member_problem:
            self._missed[key] = since_s, now_s
        if was_reaching and not self.reaches_a_quorum:
            self._missed = dict.fromkeys(self._missed, (now_s, now_s))  # blindness begins only now

    def forget(self, namespace: str, name: str) -> None:
        self._reached.discard((namespace, name))
        self._missed.pop((namespace, name), None)

    @property
    def reaches_a_quorum(self) -> bool:
        return bool(self._reached)

    @property
    def blind_for_s(self) -> float:
        """This counts from pass to pass of one cluster, so all others have had their turn in between."""
        if self._reached:
            return 0.0
        return max((latest_s - since_s for since_s, latest_s in self._missed.values()), default=0.0)
