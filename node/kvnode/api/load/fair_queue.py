"""A queue that clients share equally by cost.  A client's connections share its part in the same way.

This is fair queueing with virtual time.  The virtual time is the cost that each waiting client would have
been served so far if all were served in parallel.  A client's first item starts at the current virtual time,
and each later item starts where the previous one ends.  An item ends at its start plus its cost, and the item
with the earliest end is served next.

So a cheap request overtakes other clients' costly requests, nothing starves, and an idle client earns no
credit.  The items of one connection keep their order.

An item also has a weight, such as its size.  Weights only decide whose items are dropped from a full queue.
"""

import heapq
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Generic, TypeVar

from kvnode.api.load.flow import Flow

__all__ = ["FairQueue"]

T = TypeVar("T")

#: Finding the heaviest child means scanning all children, and there may be thousands.  To amortize the scan,
#: ``heaviest`` returns one extra child for every this many children.
HEAVIEST_ONE_IN: Final = 64


class _Node:
    """A node of the queue's tree, whose levels are root, client and connection.  Connections hold items."""

    def __init__(self, name: object) -> None:
        self.name = name
        #: The sum of its items' weights.  A node whose weight falls to 0 is removed, and never used again.
        self.weight = 0
        #: The virtual time of its parent at which its next item starts.
        self.start = 0.0
        #: A connection's items, each with its cost and weight.
        self.items: deque[tuple[Any, int, int]] = deque()
        self.children: dict[object, _Node] = {}
        #: The children, by the virtual time at which their next item ends.  Removed ones are dropped lazily.
        self._heap: list[tuple[float, int, _Node]] = []
        self._sequence_number = 0
        self._virtual_time = 0.0

    def add(self, child: "_Node") -> None:
        if len(self.children) == 1:
            # ``charge_first`` skips heap updates while there is a single child, so refresh its entry now.
            self._heap = [self._entry(self.first())]
        child.start = self._virtual_time
        self.children[child.name] = child
        heapq.heappush(self._heap, self._entry(child))

    def first(self) -> "_Node":
        while not self._heap[0][2].weight:
            heapq.heappop(self._heap)
        return self._heap[0][2]

    def charge_first(self, child: "_Node", cost: int, weight: int) -> None:
        """Account for an item of the first child that was served, and advance the virtual time."""
        end = child.start + cost
        self._virtual_time = max(
            max(self._virtual_time, child.start), min(self._virtual_time + cost / len(self.children), end)
        )
        child.start = end
        self.reduce_weight(child, weight)
        if child.weight and len(self.children) > 1:
            heapq.heapreplace(self._heap, self._entry(child))

    def reduce_weight(self, child: "_Node", weight: int) -> None:
        child.weight -= weight
        if not child.weight:
            del self.children[child.name]
            if len(self._heap) > 2 * len(self.children):
                self._heap = [entry for entry in self._heap if entry[2].weight]
                heapq.heapify(self._heap)

    def heaviest(self) -> "list[_Node]":
        """Return the heaviest children.  If weights are equal, the newest comes first."""
        newest_first = list(self.children.values())[::-1]
        return heapq.nlargest(1 + len(newest_first) // HEAVIEST_ONE_IN, newest_first, key=_weight_of)

    def _entry(self, child: "_Node") -> "tuple[float, int, _Node]":
        self._sequence_number += 1
        items = child.items or child.first().items
        return child.start + items[0][1], self._sequence_number, child


def _weight_of(node: _Node) -> int:
    return node.weight


class FairQueue(Generic[T]):
    """Items are served by cost, and dropped by weight when the queue is too full.  Weights are positive."""

    def __init__(self) -> None:
        self._root = _Node(None)
        self.count = 0
        self.weight = 0

    def has(self, flow: Flow) -> bool:
        client = self._root.children.get(flow.client)
        return client is not None and flow.peer in client.children

    def push(self, flow: Flow, item: T, cost: int = 1, weight: int = 1, is_first: bool = False) -> None:
        """With ``is_first``, the item precedes its connection's other items, which must cost the same."""
        client = self._root.children.get(flow.client) or _Node(flow.client)
        connection = client.children.get(flow.peer) or _Node(flow.peer)
        if is_first:
            connection.items.appendleft((item, cost, weight))
        else:
            connection.items.append((item, cost, weight))
        self.count += 1
        self.weight += weight
        connection.weight += weight
        client.weight += weight
        if connection.weight == weight:
            client.add(connection)
        if client.weight == weight:
            self._root.add(client)

    def peek(self) -> T:
        item: T = self._root.first().first().items[0][0]
        return item

    def pop(self, known_cost: int = 0) -> T:
        """``known_cost`` replaces the cost with which the item was pushed."""
        client = self._root.first()
        connection = client.first()
        item: T
        item, cost, weight = connection.items.popleft()
        cost = known_cost or cost
        self.count -= 1
        self.weight -= weight
        client.charge_first(connection, cost, weight)
        self._root.charge_first(client, cost, weight)
        return item

    def drop_heaviest(self) -> list[T]:
        """Remove the newest item of the heaviest client's heaviest connection; see ``HEAVIEST_ONE_IN``."""
        return [
            self._drop(client, connection, connection.items.pop())
            for client in self._root.heaviest()
            for connection in client.heaviest()
        ]

    def drop_oldest(self, is_expired: Callable[[T], bool]) -> list[T]:
        """Remove items from the front of each connection for as long as ``is_expired`` holds."""
        dropped: list[T] = []
        for client in list(self._root.children.values()):
            for connection in list(client.children.values()):
                while connection.items and is_expired(connection.items[0][0]):
                    dropped.append(self._drop(client, connection, connection.items.popleft()))
        return dropped

    def _drop(self, client: _Node, connection: _Node, entry: tuple[T, int, int]) -> T:
        item, _, weight = entry
        self.count -= 1
        self.weight -= weight
        client.reduce_weight(connection, weight)
        self._root.reduce_weight(client, weight)
        return item
