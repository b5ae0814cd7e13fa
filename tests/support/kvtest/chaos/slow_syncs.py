"""``slow_syncs.py FILE PROGRAM...`` becomes any program, whose syncs then take the seconds in FILE.

seccomp hands each sync and synced write to a child process, which lets it go on later. It needs root.
"""

import ctypes
import fcntl
import os
import signal
import struct
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

#: The numbers of seccomp, fsync, fdatasync and pwritev2.
_CALLS = {"x86_64": (317, 74, 75, 328), "aarch64": (277, 82, 83, 287)}
_LOAD, _IF_EQUAL, _IF_SET, _RETURN = 0x20, 0x15, 0x45, 0x06
_ALLOW, _NOTIFY = 0x7FFF0000, 0x7FC00000
_RECEIVE, _ANSWER = 0xC0502100, 0xC0182101
_SET_FILTER, _LISTENER_WITHOUT_SIGNALS, _CONTINUE, _SET_DEATH_SIGNAL = 1, 8 | 32, 1, 1
_SIXTH_ARGUMENT, _RWF_DSYNC = 56, 2


def _listen(libc):
    seccomp, fsync, fdatasync, pwritev2 = _CALLS[os.uname().machine]
    rules = [
        (_LOAD, 0, 0, 0),
        (_IF_EQUAL, 5, 0, fsync),
        (_IF_EQUAL, 4, 0, fdatasync),
        (_IF_EQUAL, 0, 2, pwritev2),
        (_LOAD, 0, 0, _SIXTH_ARGUMENT),
        (_IF_SET, 1, 0, _RWF_DSYNC),
        (_RETURN, 0, 0, _ALLOW),
        (_RETURN, 0, 0, _NOTIFY),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
    program = struct.pack("HP", len(rules), ctypes.addressof(code))
    listener = libc.syscall(seccomp, _SET_FILTER, _LISTENER_WITHOUT_SIGNALS, program)
    assert listener > 0, "this kernel has no seccomp notifications"
    return listener


def _delay(listener, file):
    while True:
        with suppress(OSError):  # the caller has ended
            call, begun_s = fcntl.ioctl(listener, _RECEIVE, bytes(80)), time.monotonic()
            while file.exists() and time.monotonic() - begun_s < float(file.read_text() or 0):
                time.sleep(0.02)
            fcntl.ioctl(listener, _ANSWER, call[:8] + struct.pack("qiI", 0, 0, _CONTINUE))


def main():
    libc = ctypes.CDLL(None)
    listener = _listen(libc)
    if os.fork():
        os.execvp(sys.argv[2], sys.argv[2:])
    libc.prctl(_SET_DEATH_SIGNAL, signal.SIGKILL)
    for _ in range(6):
        threading.Thread(target=_delay, args=(listener, Path(sys.argv[1]))).start()


if __name__ == "__main__":
    main()
