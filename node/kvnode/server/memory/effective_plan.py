"""Adjusts a member's memory plan to its measured memory use.  This module does no IO.

A *plan* divides the memory limit into shares.  When the data's share is full, the member begins to refuse
writes.  That share is adjusted in two cases.

It is raised for a store that is already too large when it opens, as after a restore or an upgrade, so that
the store keeps working.  The size for which it gets this allowance is its *inheritance*; see ``plan_for``.
The inheritance is decided once for each store and memory limit, and can only shrink afterwards.  Otherwise a
client that floods the store would gain more room with every restart.

It is lowered if the process is larger than planned, for example because of fragmentation, and is still
growing.  Size alone is not enough, because the allocator often keeps freed memory for reuse.  Deleting keys
would then not shrink the process, and writes would be refused forever.
"""

from typing import NamedTuple

from kvnode.server.memory.plan import Plan, plan_for
from kvnode.storage.directory.inheritance import Inheritance

__all__ = ["EffectivePlan", "Measurements", "effective_plan", "inheritance_at_start", "with_data"]


class Measurements(NamedTuple):
    """What a member knows of its memory, in bytes."""

    limit: int
    #: The memory that all data needs, and the part of it for keys.  ``keys`` is None while a snapshot
    #: replaces the store.
    data: int
    keys: int | None
    #: The process without its caches, requests and answers.
    process: int
    #: A new inheritance: this store's own at a start, or one that another member has reported.
    granted: int = 0


class EffectivePlan(NamedTuple):
    """A corrected plan, and what the next correction needs to know."""

    plan: Plan
    inherited_bytes: int = 0
    #: The process counts as growing if it exceeds this size.
    tolerated_bytes: int = 0


def effective_plan(previous: EffectivePlan, measured: Measurements) -> EffectivePlan:
    inherited = max(previous.inherited_bytes, measured.granted)
    if inherited and measured.keys is not None:
        inherited = min(inherited, measured.keys) if measured.data > plan_for(measured.limit).warning else 0
    plan = plan_for(measured.limit, inherited)
    if (plan.limit, inherited) != (previous.plan.limit, previous.inherited_bytes):
        previous = EffectivePlan(plan)
    tolerated = measured.process + plan.spare
    if measured.process > max(previous.tolerated_bytes, plan.soft_limit):
        # The process is too large and still growing.  Cap the data at its current size.
        data = min(previous.plan.data, measured.data)
    else:
        # Let the data grow by as much as the process is below its soft limit.
        data = max(previous.plan.data, measured.data + plan.soft_limit - measured.process)
        tolerated = min(previous.tolerated_bytes, tolerated)
    return EffectivePlan(with_data(plan, data), inherited, tolerated)


def inheritance_at_start(saved: Inheritance | None, limit_bytes: int, data_bytes: int) -> int:
    """Return the inheritance of a store that has just opened.  ``saved`` is that of the previous run.

    If that run had no inheritance, every write to this store passed the memory checks.  Such a store can
    exceed ``Plan.data`` because a flood of writes has filled the reserve (``Plan.spare``).  A restart must
    not give the flood more room, so this store gets an inheritance only if it exceeds the reserve too.
    """
    if saved is not None and saved.size_bytes and saved.limit_bytes == limit_bytes:
        return saved.size_bytes
    plan = plan_for(limit_bytes)
    was_limit_enforced = saved is not None and not saved.size_bytes
    return data_bytes if data_bytes > (plan.capacity if was_limit_enforced else plan.data) else 0


def with_data(plan: Plan, data_bytes: int) -> Plan:
    """Return the plan with the data's share lowered to ``data_bytes``.  The program gets the difference.

    The data keeps at least half of its share, because so little data can't have caused the shortage.
    """
    moved_bytes = min(max(plan.data - data_bytes, 0), plan.data // 2)
    return plan._replace(program=plan.program + moved_bytes, data=plan.data - moved_bytes)
