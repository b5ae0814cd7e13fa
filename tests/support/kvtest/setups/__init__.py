"""Starts etcd and kvnode in the same way, with generated files and flags, and compares what happens.

Every module in this folder that has a function ``setups()`` is a generator: it yields `Setup` objects.
``python -m kvtest.setups`` runs them. kvnode should start wherever etcd starts. Where it differs on purpose,
the set-up says why, and so does ``docs/reference/compatibility.md`` or ``tests/README.md``.
"""

from kvtest.setups.engine import Result, Setup, all_setups, compare
from kvtest.setups.sides import Program, Side, programs

__all__ = ["Program", "Result", "Setup", "Side", "all_setups", "compare", "programs"]
