"""Tells whether this operator is *blind*: it misses a quorum of Ready pods, and its own network may be why.

Another operator may then do better. If a node loses its pod network, the members on that node still answer.
The operator doesn't know which node it is on, so only answers from two nodes prove that its network works.
"""

from typing import Final, NamedTuple

from kvoperator.model.observed import Observed

__all__ = ["Sight"]

_ALL_PASSES_S: Final = 60.0
"""By this time, a new holder of the Lease has tried every cluster, also those that let it wait."""


class _Streak(NamedTuple):
    """The passes in a row that have reached a cluster's quorum, or that have missed it."""

    since_s: float
    latest_s: float
    nodes: frozenset[str]
    """The nodes of the members that answered, or of the Ready members if the quorum was missed."""

    @property
    def seconds(self) -> float:
        return self.latest_s - self.since_s


class Sight:
    def __init__(self) -> None:
        self._reached: dict[tuple[str, str], _Streak] = {}
        self._missed: dict[tuple[str, str], _Streak] = {}

    def note(self, observed: Observed, now_s: float) -> None:
        key, members = (observed.namespace, observed.name), observed.status.member_ids

        def continued(streak: _Streak | None, ordinals: set[int]) -> _Streak:
            nodes = frozenset(pod.node for pod in observed.pods if pod.ordinal in ordinals)
            return _Streak(streak.since_s if streak else now_s, now_s, nodes)

        was_blind = bool(self._suspicious())
        reached, missed = self._reached.pop(key, None), self._missed.pop(key, None)
        ready = {pod.ordinal for pod in observed.pods if pod.is_ready and not pod.is_terminating}
        ready.intersection_update(members)
        # A member list proves nothing: it may come from the one member on the operator's own node.
        answering = observed.statuses.keys() | observed.ailments.keys()
        if 2 * len(answering) > len(members):
            self._reached[key] = continued(reached, answering)
        elif 2 * len(ready) > len(members) and not observed.member_problem:
            self._missed[key] = continued(missed, ready)
        if not was_blind and self._suspicious():  # blindness begins only now
            self._missed = {key: _Streak(now_s, now_s, old.nodes) for key, old in self._missed.items()}

    def forget(self, namespace: str, name: str) -> None:
        self._reached.pop((namespace, name), None)
        self._missed.pop((namespace, name), None)

    @property
    def reaches_a_quorum(self) -> bool:
        """Whether the last handover has helped.

        Answers from one node count only after a while. Otherwise two operators that both miss another cluster
        would each take their first pass for a success, and swap the Lease every few seconds.
        """
        has_lasted = any(streak.seconds >= _ALL_PASSES_S for streak in self._reached.values())
        return len(self._reached_nodes()) > 1 or (has_lasted and not self._suspicious())

    @property
    def blind_for_s(self) -> float:
        """This counts from pass to pass of one cluster, so all others have had their turn in between."""
        return max((streak.seconds for streak in self._suspicious()), default=0.0)

    def _reached_nodes(self) -> set[str]:
        """Stops at two, because every pass asks, and there may be thousands of clusters."""
        nodes: set[str] = set()
        for streak in self._reached.values():
            nodes |= streak.nodes
            if len(nodes) > 1:
                break
        return nodes

    def _suspicious(self) -> list[_Streak]:
        """The missed clusters that a fault in this operator's own network could account for."""
        nodes = self._reached_nodes()
        return [] if len(nodes) > 1 else [each for each in self._missed.values() if each.nodes - nodes]
