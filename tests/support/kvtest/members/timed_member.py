"""``python -m kvtest.members.timed_member`` runs a member that reports slow turns of its event loop.

It measures CPU time, so a busy machine makes no difference. It also reports refusals that only the cycle
collector frees: their frames hold requests, which may be large.
"""

import gc
import sys
import threading
import time
import traceback
from typing import Final

import uvloop
from kvnode.status import KvError

__all__ = ["LIMIT_S", "SLOW_TURN"]

#: Longest time for one turn of the event loop.
LIMIT_S: Final = 0.05
#: Beginning of the line that reports a longer one.
SLOW_TURN: Final = "slow turn:"

_PAUSE_S: Final = 0.005

_new_event_loop = uvloop.new_event_loop


def _new_timed_loop() -> uvloop.Loop:
    loop = _new_event_loop()
    threading.Thread(target=_watch, args=(loop, threading.get_ident()), daemon=True).start()
    return loop


def _watch(loop: uvloop.Loop, thread_id: int) -> None:
    clock = time.pthread_getcpuclockid(thread_id)
    while not loop.is_closed():
        passed = threading.Event()
        begun_s = time.clock_gettime(clock)
        loop.call_soon_threadsafe(passed.set)
        where = ""
        while not passed.wait(_PAUSE_S):
            if not where and time.clock_gettime(clock) - begun_s > LIMIT_S:
                frames = traceback.extract_stack(sys._current_frames()[thread_id])
                where = " < ".join(f"{frame.name}:{frame.lineno}" for frame in reversed(frames[-12:]))
        if where:
            took_s = time.clock_gettime(clock) - begun_s
            print(f"{SLOW_TURN} {took_s * 1000:.0f} ms in {where}", file=sys.stderr, flush=True)
        time.sleep(_PAUSE_S)


def _report_cycles() -> None:
    phases = ["stop"]

    def report(error: KvError) -> None:
        if phases[0] == "start" and error.__traceback__:
            place = traceback.extract_tb(error.__traceback__)[0]
            print(f"Traceback in a cycle: {type(error).__name__}, caught in {place.name}", file=sys.stderr)

    gc.callbacks.append(lambda phase, _: phases.__setitem__(0, phase))
    KvError.__del__ = report


if __name__ == "__main__":
    # A member imports these with the first request over HTTP/1.1. In a new environment, Python compiles them
    # then. An installed member finds them compiled.
    import kvnode.rpc.gateway.server
    import kvnode.rpc.http_connection  # noqa: F401
    from kvnode.cli import main

    uvloop.new_event_loop = _new_timed_loop
    _report_cycles()
    sys.exit(main())
