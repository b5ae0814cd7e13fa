"""A queue: each item goes to one consumer, the oldest first. To add one, put a new key under queue/.

KVCTL_ENDPOINTS=127.0.0.1:2379 python fifo.py

An item is lost if its consumer dies. worker.py keeps each job until it is done.
"""

import contextlib

from kvclient.sync import Client

with contextlib.suppress(KeyboardInterrupt), Client.from_env(prefix=True) as kv, kv.view("queue/") as view:
    for state in view:
        for waiting in sorted(state.values(), key=lambda record: record.create_revision):
            if item := kv.get_and_delete(waiting.key):  # otherwise another consumer was faster
                print(item.text, flush=True)
