"""External programs that tests use: built by ``tests/tools/kube/kube build``, or named by the user."""

import os
from pathlib import Path

__all__ = ["program"]

_BUILT = Path(os.environ.get("KUBE_DIR", "/var/tmp/kube")) / "bin"


def program(name: str) -> str | None:
    """The path in KVTEST_<NAME>, else the path in the lab. None if the program isn't there."""
    given = os.environ.get(f"KVTEST_{name.upper()}")
    if given:
        return given
    return str(_BUILT / name) if (_BUILT / name).exists() else None
