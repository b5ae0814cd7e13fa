"""Gives keys a path, which TLS libraries need, without leaving them on a disk."""

import os
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

__all__ = ["in_memory", "in_temp_dir", "private_file"]


def private_file(stack: ExitStack, content: bytes) -> str:
    """The path of a file that is gone when ``stack`` closes or the process is killed."""
    has_memory_files = hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd")
    return (in_memory if has_memory_files else in_temp_dir)(stack, content)


def in_memory(stack: ExitStack, content: bytes) -> str:
    file = stack.enter_context(open(os.memfd_create("kubectl-kv"), "wb"))  # noqa: SIM115
    os.fchmod(file.fileno(), 0o600)
    file.write(content)
    file.flush()
    return f"/proc/self/fd/{file.fileno()}"


def in_temp_dir(stack: ExitStack, content: bytes) -> str:
    """For macOS. A shell removes the folder as soon as its pipe from this process closes."""
    folder = tempfile.mkdtemp(prefix="kubectl-kv-")
    remover = ["sh", "-c", 'read _; rm -rf -- "$0"', folder]
    stack.enter_context(subprocess.Popen(remover, stdin=subprocess.PIPE, start_new_session=True))
    path = Path(folder, "file")
    path.write_bytes(content)
    return str(path)
