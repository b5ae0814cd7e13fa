"""Clocks for timeouts and leases.  A program's tests may fake the time, but the cluster's time goes on."""

import sys
import time
from types import BuiltinFunctionType

__all__ = ["may_be_faked", "monotonic"]


def monotonic() -> float:
    """Like `time.monotonic`, but freezegun doesn't fake it, except on Windows."""
    if sys.platform == "win32":
        return time.monotonic()
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def may_be_faked() -> bool:
    """Whether a test library may have patched `time.time`.

    A patch by the time-machine library can't be detected, so assume one if that library is imported.
    """
    return not isinstance(time.time, BuiltinFunctionType) or "time_machine" in sys.modules
