"""Keeps a member within its memory limit.

``limit`` finds the limit, ``plan`` divides it, and ``effective_plan`` corrects that by measurements.
``data_budget`` and ``client_budget`` enforce their shares, which ``ledger`` counts.  The background job that
measures and compares the members is ``upkeep.memory_monitor``.
"""
