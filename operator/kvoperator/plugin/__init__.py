"""`kubectl kv`. It calls the user's own kubectl, and so needs nothing from the extra ``operator``."""

import os
import signal
import sys

__all__ = ["complete", "main"]


def main() -> None:
    """The program ``kubectl-kv``."""
    _run(sys.argv[1:])


def complete() -> None:
    """The program ``kubectl_complete-kv``, which kubectl asks for completions."""
    _run(["__complete", *sys.argv[1:]])


def _run(args: list[str]) -> None:
    # Import the app only after resetting SIGINT. Otherwise Ctrl-C during the imports prints a traceback.
    catches_interrupts = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if catches_interrupts:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    from kvtools.ctl.children import turn_off_fork_handler

    turn_off_fork_handler()
    from kvoperator.plugin.app import run

    if catches_interrupts:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    os._exit(run(args))  # all output is flushed, and no thread needs to finish
