"""Why the members refuse to add a reader. An annotation of its pod keeps that as "reason: message"."""

import re
from typing import Final

from kvoperator.errors import MemberRefusedError, MemberTooOldError
from kvoperator.model.readers import ReadersReason
from kvoperator.model.status import to_timestamp

__all__ = ["read_refusal", "refusal_text"]

_DELAY: Final = re.compile(r"must first run for ([0-9.]+) s.*; try again in ([0-9]+) s")
_SPREAD_S: Final = 20
"""The end of the delay varies by less than this between attempts, which may ask different members."""


def refusal_text(error: MemberRefusedError | MemberTooOldError, now_s: float, before: str) -> str:
    """``before`` is the present annotation. It is kept while it is right, which saves writes."""
    if isinstance(error, MemberTooOldError):
        advice = "Set spec.version to 0.2.0 or later"
        return f"{ReadersReason.UNSUPPORTED}: the members' image has no readers. {advice}"
    found = _DELAY.search(str(error))
    if found is None:
        return f"{ReadersReason.REFUSED}: {error}"
    delay_s, end_s = float(found[1]), now_s + int(found[2])
    is_right = before in (_window(delay_s, end_s - _SPREAD_S), _window(delay_s, end_s + _SPREAD_S))
    return before if is_right else _window(delay_s, end_s)


def _window(delay_s: float, end_s: float) -> str:
    length = f"{delay_s / 60:g} minutes" if delay_s > 60 and delay_s % 60 == 0 else f"{delay_s:g} s"
    return (
        f"{ReadersReason.ROLLBACK_WINDOW}: joins by itself at about {to_timestamp(end_s // 60 * 60 + 60)}, "
        f"when all voters have run for {length}. Until then an upgrade can be rolled back to version 0.1.0, "
        "which the first reader makes impossible. To skip the wait, set ETCD_FEATURE_LEVEL_DELAY to 0s in "
        "spec.podTemplate.spec.env; that restarts the voters"
    )


def read_refusal(text: str) -> tuple[ReadersReason, str]:
    reason, _, message = text.partition(": ")
    is_known = reason in (ReadersReason.UNSUPPORTED, ReadersReason.ROLLBACK_WINDOW)
    return ReadersReason(reason) if is_known else ReadersReason.REFUSED, message
