"""The error that ends a member."""

import asyncio
import logging
from collections.abc import Callable

__all__ = ["Failure"]

log = logging.getLogger(__name__)


class Failure:
    """Set by any part of a member that finds that the member can't go on.  The first error counts."""

    def __init__(self, on_report: Callable[[], None]) -> None:
        """``on_report`` must stop the member from serving; it is called for every error."""
        self._error: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self._on_report = on_report

    @property
    def is_reported(self) -> bool:
        return self._error.done()

    def report(self, error: BaseException) -> None:
        """End the member."""
        if not self._error.done():
            self._error.set_result(error)
        self._on_report()

    def report_unexpected(self, error: BaseException) -> None:
        """``report`` an error that nobody has logged yet."""
        log.error("this member can't continue: %s", error)
        self.report(error)

    def guard(self, work: Callable[[], object]) -> None:
        """Do a piece of this member's own work; if it raises, the member has to end.

        Only the disk and the Raft core can cause that.  ``outcomes`` handles errors in clients' callbacks,
        and ``apply.faults`` skips a command that fails.
        """
        try:
            work()
        except Exception as error:
            self.report_unexpected(error)

    async def wait(self) -> BaseException:
        """Wait until this member has to end, and return the error."""
        return await asyncio.shield(self._error)
