"""Cron schedules with a time zone."""

from datetime import UTC, datetime
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from kvtools.backup.clock import is_ahead

__all__ = ["NICKNAMES", "Schedule"]

NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class Schedule:
    """A cron expression such as ``0 3 * * *``, or a nickname such as ``@daily``.

    Raises:
        ValueError: The expression or the time zone is wrong.
    """

    def __init__(self, expression: str, time_zone: str = "UTC") -> None:
        self._expression = NICKNAMES.get(expression, expression)
        try:
            self._zone = ZoneInfo(time_zone)
        except (ZoneInfoNotFoundError, ValueError, OSError):
            raise ValueError(f"{time_zone!r} is not a time zone such as Europe/Berlin") from None
        try:
            next(CronSim(self._expression, datetime.now(UTC)))
        except (CronSimError, StopIteration) as error:
            problem = str(error) or "it never matches"
            raise ValueError(
                f"{expression!r} is not a cron schedule such as '0 3 * * *': {problem}"
            ) from None

    def wait_s(self, last_ms: int, now_ms: int) -> float:
        """Return the time until the next run.  It is 0 if ``last_ms`` is 0 or far in the future."""
        return 0 if not last_ms or is_ahead(last_ms, now_ms) else (self.due_ms(last_ms) - now_ms) / 1000

    def due_ms(self, last_ms: int) -> int:
        """Return when the run after the one at ``last_ms`` is due.

        If runs were missed, the result is in the past.  One run then makes up for all of them.
        """
        last = datetime.fromtimestamp(last_ms // 1000, self._zone)
        # An hour repeats when daylight saving time ends, and cronsim may return a time in its first pass.
        times_ms = (int(due.timestamp()) * 1000 for due in CronSim(self._expression, last))
        return next(due_ms for due_ms in times_ms if due_ms > last_ms)
