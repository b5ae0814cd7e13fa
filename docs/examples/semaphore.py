"""At most two processes work at a time, in the order in which they came.

KVCTL_ENDPOINTS=127.0.0.1:2379 python semaphore.py
"""

import time
import uuid

from kvclient.sync import Client, State

LIMIT = 2
me = uuid.uuid4().hex


def is_my_turn(state: State) -> bool:
    waiting = sorted(state, key=lambda name: state[name].create_revision)
    return me in waiting[:LIMIT] and not state.is_stale


with (
    Client.from_env(prefix=True) as kv,
    kv.registration(f"semaphore/{me}", ""),
    kv.view("semaphore/") as view,
):
    for step in range(3):
        view.wait(is_my_turn)  # before each step: a process that was cut off goes to the end of the line
        print(f"step {step}", flush=True)
        time.sleep(0.1)  # do the work here
