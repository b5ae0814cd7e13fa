"""Relays a standby's calls to its source cluster, and computes the replication lag.

The *source* is the cluster that this one replicates.  The *replicator* (``kvctl migrate``, called follower in
the protocol) is a client of both clusters.  It opens a stream to this member, executes the
member's calls on the source, and regularly reports the source's revision.

A member has neither the source's address nor its credentials.  A direct connection would not help while the
replicator is down, because a forwarded write is acknowledged only after it has been replicated back to this
member.
"""

import asyncio
import math
import time
from collections import deque
from itertools import count
from typing import Final

from kvnode.pb.follow_pb2 import RelayAnswer, RelayCall, RelayRequest
from kvnode.server.core.state import State

__all__ = ["Link", "Relay"]

#: The replicator reports twice a second.  After this much silence, it counts as gone.
SILENT_S: Final = 5.0
#: A report is kept until this member reaches the revision in it.  When this many are kept, newer reports are
#: dropped, so the lag is overestimated.
MAX_REPORTS: Final = 10_000
#: Tolerated clock drift, as a fraction.  Without it, a replicator with a slow clock would make its reports
#: look older and older, which would show up as lag.
MAX_DRIFT: Final = 0.01


class Link:
    """One stream from a replicator."""

    def __init__(self) -> None:
        #: The replicator's random ID; 0 until its first report.
        self.follower = 0
        #: When the last message arrived on this stream.
        self.heard_s = -math.inf
        self.problem = ""
        #: Reported by the replicator.  ``is_leaving``: it wants no more calls.  ``spares_probes``: the
        #: source's writes can be blocked without an alarm, so its health probes keep passing.  ``has_rival``:
        #: another cluster's switch has already blocked the source's writes.
        self.is_leaving = self.spares_probes = self.has_rival = False
        self.unsent: deque[RelayCall] = deque()
        self.has_unsent = asyncio.Event()
        #: By the call's ID.  The result is None if the stream has ended.
        self.answers: dict[int, asyncio.Future[RelayAnswer | None]] = {}
        #: The chunks of incomplete responses, by call ID.
        self.parts: dict[int, list[bytes]] = {}
        #: When the last report was made, by this member's clock and by the replicator's.
        self.reported_s = math.inf
        self._clock_ms = 0

    def estimate_report_time(self, clock_ms: int) -> None:
        """Set ``reported_s`` to the time at which a report was sent, by this member's clock.

        If the network or this member stalls, a report waits in a buffer, and its arrival time would
        understate the lag.  So take the previous report's time, and add the interval that the replicator's
        clock (``clock_ms``) measured.  The arrival time is only an upper bound.
        """
        since_last_s = max(clock_ms - self._clock_ms, 0) / 1000 if clock_ms else math.inf
        self.reported_s = min(self.heard_s, self.reported_s + since_last_s * (1 + MAX_DRIFT))
        self._clock_ms = clock_ms


class Relay:
    """The replicators' streams to one member."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._loop = asyncio.get_running_loop()
        self._links: set[Link] = set()
        self._ids = count(1)
        #: The links of the calls under way that are harmless to make twice, by the call's ID.
        self._idempotent_calls: dict[int, Link] = {}
        #: The source's revisions that this member didn't have yet, and when they were reported.
        self._reports: deque[tuple[int, float]] = deque()
        self._caught_up_s = self._loop.time()
        self._has_caught_up = False
        self._source_revision = 0

    def open(self) -> Link:
        link = Link()
        self._links.add(link)
        return link

    def close(self, link: Link) -> None:
        self._links.discard(link)
        for call in link.unsent:
            self._resolve(link, call.id, RelayAnswer(may_repeat=True, text="the replicator has disconnected"))
        for call_id in list(link.answers):
            self._resolve(link, call_id, None)

    def take(self, link: Link, message: RelayRequest) -> None:
        """Handle a message from a replicator: a status report, or answers to calls."""
        link.heard_s = self._loop.time()
        for answer in message.answers:
            if answer.has_more:
                if answer.id in link.answers:
                    link.parts.setdefault(answer.id, []).append(answer.response)
                continue
            if parts := link.parts.pop(answer.id, None):
                answer.response = b"".join((*parts, answer.response))
            self._resolve(link, answer.id, answer)
        link.is_leaving = link.is_leaving or message.is_leaving
        if not message.follower:
            return
        link.follower = message.follower
        link.problem = message.problem
        link.spares_probes = message.spares_probes
        link.has_rival = message.has_rival
        link.estimate_report_time(message.clock_ms)
        if message.source_revision and link.follower == self._state.applier.following.state.follower:
            self._source_revision = message.source_revision
            self._update_caught_up_time()
            if len(self._reports) < MAX_REPORTS:
                self._reports.append((message.source_revision, link.reported_s))

    @property
    def link(self) -> Link | None:
        """The stream of the cluster's current replicator, if that is connected."""
        follower = self._state.applier.following.state.follower
        links = [link for link in self._live_links() if link.follower == follower and not link.is_leaving]
        return max(links, key=lambda link: link.heard_s, default=None)

    def cancel_idempotent_calls(self) -> None:
        """Stop waiting for reads and renewals after the switch.  The source may never answer them."""
        for call_id, link in list(self._idempotent_calls.items()):
            self._resolve(link, call_id, None)

    async def call(
        self, link: Link, method: RelayCall.Method.ValueType, data: bytes, *, may_repeat: bool
    ) -> RelayAnswer | None:
        """Return the answer, or None if the stream has ended and the call's outcome is unknown."""
        call_id = next(self._ids)
        answer: asyncio.Future[RelayAnswer | None] = self._loop.create_future()
        link.answers[call_id] = answer
        link.unsent.append(RelayCall(id=call_id, method=method, request=data))
        link.has_unsent.set()
        if may_repeat:
            self._idempotent_calls[call_id] = link
        try:
            return await answer
        finally:
            self._idempotent_calls.pop(call_id, None)
            link.answers.pop(call_id, None)
            link.parts.pop(call_id, None)

    @property
    def problem(self) -> str:
        """Why replication is not working at the moment, or an empty string."""
        if problem := self._state.applier.following.state.problem:
            return f"the replicator has given up: {problem}"
        if (link := self.link) is not None:
            return link.problem
        return self.reported_problem or "no replicator is connected to this member (`kvctl migrate --from`)"

    @property
    def reported_problem(self) -> str:
        """A problem from any replicator, including a new one that can't reach the source to attach."""
        return next((link.problem for link in self._live_links() if link.problem), "")

    @property
    def source_revision(self) -> int:
        applier = self._state.applier
        reported_revision = self._source_revision or applier.following.state.source_revision
        return max(reported_revision, applier.store.current_revision)

    @property
    def lag_s(self) -> float:
        """Seconds since this member last had all of the source's data; at least the uptime if unknown."""
        self._update_caught_up_time()
        lag_s = self._loop.time() - self._caught_up_s
        stored_ms = self._state.applier.following.state.synced_ms
        return lag_s if self._has_caught_up or not stored_ms else max(lag_s, time.time() - stored_ms / 1000)

    @property
    def synced_ms(self) -> int:
        """When this member was last up to date, in ms since 1970; 0 if not since its start."""
        lag_s = self.lag_s
        return round((time.time() - lag_s) * 1000) if self._has_caught_up else 0

    def _update_caught_up_time(self) -> None:
        applier = self._state.applier
        revision = 0 if applier.following.is_filling else applier.store.current_revision
        while self._reports and self._reports[0][0] <= revision:
            _, self._caught_up_s = self._reports.popleft()
            self._has_caught_up = True

    def _live_links(self) -> list[Link]:
        return [link for link in self._links if self._loop.time() - link.heard_s < SILENT_S]

    def _resolve(self, link: Link, call_id: int, answer: RelayAnswer | None) -> None:
        waiting = link.answers.pop(call_id, None)
        if waiting is not None and not waiting.done():
            waiting.set_result(answer)
