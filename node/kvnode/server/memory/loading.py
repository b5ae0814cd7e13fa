"""Loads a state within the memory limit, or says how much it needs before the kernel kills the member."""

import contextlib
from collections.abc import Callable

from kvnode.apply.applier import Applier
from kvnode.apply.footprint import estimate_bytes
from kvnode.server.errors import StartError
from kvnode.server.memory.limit import memory_limit_bytes, return_freed_memory, used_bytes
from kvnode.server.memory.plan import largest_process, limit_for_data
from kvnode.status import ReasonCode
from kvnode.storage.engine import Engine

__all__ = ["load_or_explain", "load_within", "too_little_memory"]


def load_within(load: Callable[..., Applier], limit_bytes: int) -> Applier | None:
    """Return the state, or None once the process exceeds the limit.  ``load`` takes ``check_memory``."""

    def check(more_bytes: int) -> None:
        if used_bytes() + more_bytes > limit_bytes:
            return_freed_memory()
            if used_bytes() + more_bytes > limit_bytes:
                raise MemoryError

    with contextlib.suppress(MemoryError):
        return load(check_memory=check)
    return_freed_memory()
    return None


def load_or_explain(load: Callable[..., Applier], engine: Engine) -> Applier:
    """Return the state, or raise ``StartError``.  This ignores ``--memory-limit-bytes``."""
    limit_bytes = memory_limit_bytes()
    applier = load_within(load, largest_process(limit_bytes))
    if applier is None:
        raise too_little_memory(estimate_bytes(engine), limit_bytes)
    return applier


def too_little_memory(state_bytes: int, limit_bytes: int) -> StartError:
    needed_bytes = limit_for_data(state_bytes, limit_bytes)
    tag = ReasonCode.MEMORY_TOO_SMALL.tag(needed_bytes=needed_bytes, limit_bytes=limit_bytes)
    return StartError(
        f"not enough memory: this member's data needs a memory limit of about {needed_bytes >> 20} MiB, "
        f"but it has {limit_bytes >> 20} MiB {tag}"
    )
