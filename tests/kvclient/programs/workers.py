"""Forks workers in a row while a view reconnects, and from C, as uWSGI does."""

import ctypes
import os
import signal
import sys
import threading
import time
from types import SimpleNamespace

from kvclient import ForkError
from kvclient.sync import Client

endpoint, member_pid, deadline_s = sys.argv[1], int(sys.argv[2]), float(sys.argv[3])
kv = Client(endpoint, timeout_s=deadline_s, dial_timeout_s=deadline_s)
registration, told = kv.registration("web/worker", "", ttl_s=600), threading.Event()


def in_worker(fork, work) -> None:
    if not (pid := fork()):
        signal.alarm(int(deadline_s))
        work()
        sys.exit()
    assert os.waitpid(pid, 0)[1] == 0


def serve() -> None:
    told.clear()
    assert not view.state.is_stale
    registration.start()
    view.wait(lambda state: "worker" in state)
    told.wait()


def be_refused() -> None:
    texts = []
    for call in (lambda: kv.get("k"), lambda: view.state, lambda: view.state, registration.start):
        try:
            call()
        except ForkError as error:
            texts.append(str(error))
    os._exit(sum("--lazy-apps" in text for text in texts) != 4)


sys.modules["uwsgi"] = SimpleNamespace(worker_id=lambda: 0)  # test_web_servers.py has the real one
fork_from_c = ctypes.PyDLL(None).fork
in_worker(fork_from_c, lambda: kv.put("k", "before the parent's first call"))

with kv.view("") as closed_view:
    kv.put("watched", "")
    closed_view.wait(lambda state: "watched" in state)
in_worker(os.fork, lambda: kv.get("k"))

view = kv.view("web/", callback=lambda _: told.set())
told.wait()
os.kill(member_pid, signal.SIGSTOP)
in_worker(os.fork, lambda: None)
time.sleep(0.2)  # If the view isn't connecting by now, the next fork is only easier.
threading.Timer(0.3, os.kill, [member_pid, signal.SIGCONT]).start()
in_worker(os.fork, serve)

revision = kv.put("web/last", "", ttl_s=600)
kv.delete("web/last")
view.wait(lambda state: state.revision > revision)
time.sleep(0.3)  # Without the hooks, Python itself survives a fork only while its other threads rest.
in_worker(fork_from_c, be_refused)
