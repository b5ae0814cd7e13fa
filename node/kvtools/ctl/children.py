"""Protects the programs that kvctl starts from grpc's fork handler.

Since grpcio 1.80, that handler can crash a child between its fork and its exec.  No child of kvctl uses the
parent's grpc, so kvctl needs no handler.
"""

import os
from collections.abc import Mapping

__all__ = ["child_environment", "turn_off_fork_handler"]

_VARIABLE = "GRPC_ENABLE_FORK_SUPPORT"
_IS_SET_BY_USER = _VARIABLE in os.environ


def turn_off_fork_handler() -> None:
    """Call this before grpc is imported."""
    os.environ.setdefault(_VARIABLE, "0")


def child_environment(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the environment for a user's program, which may need the handler itself."""
    inherited = {name: value for name, value in os.environ.items() if name != _VARIABLE or _IS_SET_BY_USER}
    return {**inherited, **variables}
