"""Makes a Python on Linux lack what it lacks on macOS. It takes effect when this folder is in PYTHONPATH."""

import ctypes  # noqa: F401 - these two choose their implementation by the real system
import os
import resource
import socket
import sys
import sysconfig
import tempfile
import urllib.request  # noqa: F401

LINUX_ONLY = {
    os: "fdatasync posix_f POSIX_FADV_ memfd_ RWF_ sched_ O_DIRECT$ O_TMPFILE eventfd pidfd_ pipe2 splice",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CONGESTION TCP_INFO TCP_CORK TCP_QUICKACK",
    resource: "prlimit RUSAGE_THREAD",
}


def hide_files(path):
    if isinstance(path, str | bytes | os.PathLike) and os.fsdecode(path).startswith(
        ("/proc", "/sys", "/dev/shm")
    ):
        raise FileNotFoundError(2, "No such file or directory", path)


def stat(path, *, real=os.stat, **options):
    hide_files(path)
    return real(path, **options)


def access(path, mode, *, real=os.access, **options):
    return os.path.exists(path) and real(path, mode, **options)


sysconfig.get_config_vars()
socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
for module, beginnings in LINUX_ONLY.items():
    for name in dir(module):
        if f"{name}$".startswith(tuple(beginnings.split())):
            delattr(module, name)
os.process_cpu_count = os.cpu_count
tempfile._O_TMPFILE_WORKS = False
os.stat, os.access = stat, access
sys.addaudithook(lambda event, args: event in ("open", "os.listdir", "os.scandir") and hide_files(args[0]))
sys.modules["uvloop"] = None
sys.platform = "darwin"
