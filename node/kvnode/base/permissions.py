"""Explains "Permission denied": who asked, who owns the file, and what helps."""

import os
import shlex
import stat
import sys
from pathlib import Path

__all__ = ["permission_advice"]


def permission_advice(error: BaseException | None) -> str:
    """Return sentences to append to the message of ``error``; empty unless a file's permissions caused it."""
    while error is not None and not (isinstance(error, PermissionError) and error.filename):
        error = error.__cause__
    if error is None or sys.platform == "win32" or "://" in str(error.filename):
        return ""
    requested_path = Path(str(error.filename)).absolute()
    existing_path = next(path for path in (requested_path, *requested_path.parents) if os.path.exists(path))
    status = existing_path.stat()
    name = shlex.quote(str(existing_path))
    user, owner = f"{os.geteuid()}:{os.getegid()}", f"{status.st_uid}:{status.st_gid}"
    if status.st_uid == os.geteuid():
        advice = f"Allow it with `chmod u+rwX {name}`; with SELinux, check its label too (Docker's `:z`)"
    else:
        # Don't suggest ``chown`` on this path itself: it may be a system directory, such as /var/lib.
        advice = (
            f"Use a path that belongs to {user} (`chown -R {user} PATH`; in Kubernetes, fsGroup), or run as"
            f" the owner (`docker run --user {owner}`)"
        )
    mode = stat.S_IMODE(status.st_mode)
    return f". This process runs as user {user}, and {name} belongs to {owner} with mode {mode:o}. {advice}"
