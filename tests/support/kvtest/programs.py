"""External programs that tests use: built by ``tests/tools/kube/kube build``, or named by the user."""

import os
import subprocess
from pathlib import Path

__all__ = ["build_go_client", "program"]

_BUILT = Path(os.environ.get("KUBE_DIR", "/var/tmp/kube")) / "bin"


def program(name: str) -> str | None:
    """The path in KVTEST_<NAME>, else the path in the lab. None if the program isn't there."""
    given = os.environ.get(f"KVTEST_{name.upper()}")
    if given:
        return given
    return str(_BUILT / name) if (_BUILT / name).exists() else None


def build_go_client(target: Path, *sources: Path) -> Path:
    """Compile a program in the module of etcd 3.7, which has its client and all that this needs."""
    module = Path(__file__).parents[2] / "tools/kube/etcd37"
    settings = {"CGO_ENABLED": "0", "GOTOOLCHAIN": "auto"}
    subprocess.run(["go", "build", "-o", target, *sources], cwd=module, env=os.environ | settings, check=True)
    return target
