"""The fence with which the operator stops the writes of a cluster that another one has replaced.

The members store a fence's text, and repeat it in their status and in each refusal. A tag in that text tells
the operator's fence from that of a standby's switch, and records the evidence for it.
"""

import re
from typing import Final, Literal, NamedTuple

__all__ = ["OwnFence", "own_fence_in"]

_TAG: Final = re.compile(r"\[kvoperator: (standby|archive) ([^\]]{1,1500})\]")


class OwnFence(NamedTuple):
    evidence: Literal["standby", "archive"]
    """Only 0.11.0 has set fences on the evidence of an archive."""
    successors: tuple[str, ...]
    """NAMESPACE/NAME of the standbys, or the names of the archives."""

    @property
    def text(self) -> str:
        return f"its successor [kvoperator: {self.evidence} {' '.join(self.successors[:10])}]"


def own_fence_in(text: str) -> OwnFence | None:
    found = _TAG.search(text)
    if found is None:
        return None
    return OwnFence("standby" if found[1] == "standby" else "archive", tuple(found[2].split()))
