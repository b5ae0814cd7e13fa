"""How exact an archive's times are, and what it does when the clock is set back."""

from typing import Final

__all__ = ["PRECISION_MS", "end_of_second", "is_ahead", "steady"]

#: A cluster records the time of each revision to the second.
PRECISION_MS: Final = 1000
#: If the clock is set back by at most this much, the archive repeats its last timestamp until the clock has
#: caught up.  After a larger step, the new time is trusted.  Otherwise one date in the future would corrupt
#: all later timestamps, and stop the schedule.
_MAX_STEP_MS: Final = 600_000


def is_ahead(time_ms: int, now_ms: int) -> bool:
    """Return whether a recorded time is so far in the future that it must have been wrong."""
    return time_ms > now_ms + _MAX_STEP_MS


def steady(now_ms: int, former_ms: int) -> int:
    """Return the next timestamp: not before ``former_ms``, unless that is far in the future."""
    return now_ms if is_ahead(former_ms, now_ms) else max(now_ms, former_ms)


def end_of_second(stamp_ms: int) -> int:
    """Return the time by which all changes with this timestamp were made."""
    return (stamp_ms // PRECISION_MS + 1) * PRECISION_MS
