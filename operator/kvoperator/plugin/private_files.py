"""Provides private keys as files, which TLS libraries need, without leaving them on disk."""

import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from kvnode import system

__all__ = ["in_temp_dir", "private_file"]


def private_file(stack: ExitStack, content: bytes) -> str:
    """The path of a temporary file with this content.

    The file disappears when ``stack`` closes. Except on Windows, it also disappears if the process is killed.
    """
    if sys.platform == "darwin":
        return in_temp_dir(stack, content)
    return str(stack.enter_context(system.private_file(content)))


def in_temp_dir(stack: ExitStack, content: bytes) -> str:
    """For macOS. A shell removes the folder as soon as its pipe from this process closes."""
    folder = tempfile.mkdtemp(prefix="kubectl-kv-")
    remover = ["sh", "-c", 'read _; rm -rf -- "$0"', folder]
    stack.enter_context(subprocess.Popen(remover, stdin=subprocess.PIPE, start_new_session=True))
    path = Path(folder, "file")
    path.write_bytes(content)
    return str(path)
