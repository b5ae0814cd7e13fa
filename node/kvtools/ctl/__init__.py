"""`kvctl`: the command line.

A command's module is imported only when the command runs, and grpc and rich only where they are used, because
a short command spends most of its time on imports.
"""

import os
import sys

from kvtools.output.stdout import replace_closed_streams

TYPE_CHECKING = False  # see `key_requests`
if TYPE_CHECKING:
    import signal
else:
    import _signal as signal  # `signal` only adds enums, which would take a fifth of a short command's time.

__all__ = ["main"]


def main() -> None:
    """Run kvctl and exit."""
    if os.getpid() == 1:
        # A container's first process ignores the signals that it doesn't handle.
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
    # Without this, Ctrl-C during the imports would print a traceback.
    catches_interrupts = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if catches_interrupts:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    replace_closed_streams()
    name = os.path.basename(sys.argv[0]).removesuffix(".exe")
    # Try the quick way, which avoids the slow imports.  It returns None if the full command must run.
    is_on_keys = not {"get", "put", "del"}.isdisjoint(sys.argv)
    if is_on_keys or "health" in sys.argv:
        from kvtools.ctl.plain import on_keys, probe

        status = on_keys(sys.argv[1:]) if is_on_keys else probe(sys.argv[1:], is_etcdctl=name == "etcdctl")
        if status is not None:
            os._exit(status)
    from kvtools.ctl.children import turn_off_fork_handler

    turn_off_fork_handler()
    from kvtools.ctl.app import run

    if catches_interrupts:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    code = run(sys.argv[1:], name if name in ("etcdctl", "etcdutl") else "")
    # All output is flushed.  Skip Python's shutdown, which takes 30 ms to free its modules, a fifth of a
    # short command.
    os._exit(code)
