"""Runs a command until standard input closes, so that it ends even if the plugin is killed."""

import subprocess
import sys
from collections.abc import Sequence
from typing import Any, Final

__all__ = ["start"]

# A background subshell waits for EOF on standard input, and then kills the process group.
_IN_SHELL: Final = 'exec 3<&0; (read _ <&3; kill 0) >/dev/null 2>&1 & exec "$@" </dev/null 3<&-'
_IN_PYTHON: Final = """
import os, subprocess, sys, threading
child = subprocess.Popen(sys.argv[1:], stdin=subprocess.DEVNULL)
threading.Thread(target=lambda: (os.read(0, 1), child.kill()), daemon=True).start()
os._exit(child.wait())
"""
"""The same for Windows, which has no sh.

Elsewhere sh is used, because the plugin may be a standalone binary with no Python interpreter to call.
"""


def start(command: Sequence[str]) -> "subprocess.Popen[bytes]":
    """Start the command in its own process group, so that Ctrl-C doesn't kill it.

    A client can then still release a lock through the port-forward.
    """
    options: dict[str, Any] = {"start_new_session": True}
    guard = ["sh", "-c", _IN_SHELL, "sh"]
    if sys.platform == "win32":
        options = {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP}
        guard = [sys.executable, "-ISc", _IN_PYTHON]
    return subprocess.Popen(
        [*guard, *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options
    )
