"""Calls a client where a program doesn't choose the moment: in a signal handler, and while Python exits."""

import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from types import FrameType

from kvclient import Client, ClientClosedError

ENDPOINT, SPACE = sys.argv[1:]

kv = Client(ENDPOINT, timeout_s=30)
kv.put(SPACE, "")
handled = []
worker = ThreadPoolExecutor(1)


def handle(*_: object) -> None:
    handled.append(kv.get(SPACE))
    handled.append(worker.submit(kv.get, SPACE).result())


def interrupt(frame: FrameType, event: str, _: object) -> None:
    if event == "call":
        signal.raise_signal(signal.SIGUSR1)


# A signal arrives at the start of each function that the call runs in this thread.
signal.signal(signal.SIGUSR1, handle)
sys.setprofile(interrupt)
for _ in range(3):  # The handlers keep the client busy, so the later calls block in grpc itself.
    kv.put(SPACE, "written")
kv.get_prefix(SPACE)  # This call always goes through the event loop.
sys.setprofile(None)
assert len(handled) > 3
assert kv.get(SPACE).text == "written"


class Job:
    def __init__(self) -> None:
        self.client = kv
        self.lock = kv.lock(SPACE + "lock")
        self.lock.acquire()

    def __del__(self, closed: type[Exception] = ClientClosedError) -> None:
        try:
            self.lock.release()
        except closed:
            self.client.close()


signal.signal(signal.SIGUSR1, signal.SIG_DFL)
job = Job()
print("done")
