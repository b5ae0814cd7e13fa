"""Follows every version of some objects. Polling would miss short states."""

import json
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from kvtest.e2e.kubernetes import JsonObject

__all__ = ["watching"]


@contextmanager
def watching(path: str, note: Callable[[JsonObject], object]) -> Iterator[None]:
    """Pass each version of the objects at this path of the API to ``note``, also after the watch breaks."""
    is_over, lock, processes = threading.Event(), threading.Lock(), []

    def follow() -> None:
        command = ("kubectl", "get", "--raw", f"{path}?watch=true")
        while True:
            with lock:
                if is_over.is_set():
                    return
                processes[:] = [subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)]
            with processes[0] as process:
                for line in process.stdout:
                    if line.endswith(b"\n") and (event := json.loads(line))["type"] != "ERROR":
                        note(event["object"])
            is_over.wait(1)

    thread = threading.Thread(target=follow, daemon=True)
    thread.start()
    try:
        yield
    finally:
        with lock:
            is_over.set()
            for process in processes:
                process.kill()
        thread.join()
