"""Keeps kubelets and Docker from changing kernel settings that hold for the whole machine."""

import shlex
from pathlib import Path

#: A kubelet writes each of these settings unless it reads this value.
WANTED = {
    "kernel/keys/root_maxbytes": 25_000_000,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
}


def covering_script(folder: Path) -> str:
    """Return shell commands that cover the settings with plain files. They need a mount namespace."""
    lines = ["set -e", "mount --make-rprivate /proc", f"mkdir -p {shlex.quote(str(folder))}"]
    for name, value in WANTED.items():
        file = shlex.quote(str(folder / name.replace("/", ".")))
        lines += [f"echo {value} > {file}", f"mount --bind {file} /proc/sys/{name}"]
    return "\n".join(lines) + "\n"


def current() -> dict[str, int]:
    return {name: int(Path("/proc/sys", name).read_text()) for name in WANTED}
