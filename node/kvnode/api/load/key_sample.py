"""A sample of the recent requests with their whole keys, with which `kvctl top` looks inside a prefix.

Requests are sampled by cost: on average, one is taken for each "gap" of so many microseconds of CPU time.  A
sampled request is then weighted by the inverse of its probability.  For example, with a gap of 1,000 us, a
put of 20 us is sampled one time in 50, and counts as 50 puts.  A list of 5,000 us is nearly always sampled,
and counts once.

The gap starts near zero, so a member with little load keeps all requests.  Whenever the sample is full, the
gap grows and the existing sample is thinned to match.
"""

from collections.abc import Callable
from math import expm1, log1p
from typing import Final

__all__ = ["KEY_BYTES", "KeySample", "SampledRequest"]

MAX_SAMPLES: Final = 2000
KEY_BYTES: Final = 256
_NO_GAP_US: Final = 0.01
_FIRST_GAP_US: Final = 50.0


class SampledRequest:
    """One request.  Not a named tuple, because compiled code creates a plain object several times faster."""

    __slots__ = ("chance", "cost_us", "key", "kind", "received_bytes", "sent_bytes")

    def __init__(self, key: bytes, kind: int, cost_us: int, received_bytes: int, sent_bytes: int) -> None:
        self.key = key
        self.kind = kind
        self.cost_us = cost_us
        self.received_bytes = received_bytes
        self.sent_bytes = sent_bytes
        #: How likely it was to be in the sample.
        self.chance = 1.0


class KeySample:
    """The sampled requests of this period and the last.  ``draw`` is a function like ``random.random``."""

    def __init__(self, draw: Callable[[], float]) -> None:
        self._draw = draw
        self._current: list[SampledRequest] = []
        self._gap_us = _NO_GAP_US
        self._last: list[SampledRequest] = []

    def take(self, key: bytes, kind: int, cost_us: int, received_bytes: int, sent_bytes: int) -> int:
        """Add a request.  Return how much cost to skip before the next one is sampled."""
        request = SampledRequest(key[:KEY_BYTES], kind, cost_us, received_bytes, sent_bytes)
        request.chance = self._chance(request)
        self._current.append(request)
        while len(self._current) > MAX_SAMPLES:
            self._widen_gap()
        # Gaps are exponentially distributed, which gives the probability in ``_chance``.
        return int(-log1p(-self._draw()) * self._gap_us)

    def _widen_gap(self) -> None:
        self._gap_us = max(2 * self._gap_us, _FIRST_GAP_US)
        before, self._current = self._current, []
        for request in before:
            chance = self._chance(request)
            if self._draw() * request.chance < chance:
                request.chance = chance
                self._current.append(request)

    def begin_period(self) -> None:
        self._last, self._current = self._current, []
        if len(self._last) < MAX_SAMPLES // 4:
            self._gap_us = _NO_GAP_US

    def under(self, prefix: bytes) -> list[tuple[SampledRequest, float]]:
        """Return requests, each with the number of requests that it stands for."""
        requests = self._last + self._current
        return [(request, 1 / request.chance) for request in requests if request.key.startswith(prefix)]

    def _chance(self, request: SampledRequest) -> float:
        return -expm1(-request.cost_us / self._gap_us)
