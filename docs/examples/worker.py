"""Does the jobs whose keys begin with jobs/. Any number of workers can share them.

KVCTL_ENDPOINTS=127.0.0.1:2379 python worker.py
"""

import contextlib
import sys
import threading
import time

from kvclient import KvClientError, LockLostError, LockTimeoutError
from kvclient.sync import Client
from kvclient.txn import compare_mod, op_delete


def try_job(kv: Client, name: str) -> None:
    # If another worker has this job, don't wait for it, but take the next one.
    lock = kv.lock(f"locks/{name}", ttl_s=15, timeout_s=0)
    with contextlib.suppress(LockTimeoutError, LockLostError), lock:
        if job := kv.get(name):  # otherwise another worker has done it
            print(f"doing {job.text}", flush=True)
            time.sleep(0.1)  # do the work here
            # The job stays if this worker has lost its lock, or if somebody has replaced the job.
            is_mine = [lock.held_condition, compare_mod(name, "=", job.mod_revision)]
            if not kv.txn(is_mine, [op_delete(name)]):
                print(f"{name} may be done a second time", file=sys.stderr)


def work(kv: Client) -> None:
    changed = threading.Event()
    with kv.watch_prefix("jobs/", callback=lambda _: changed.set()) as watch:
        while not watch.error:
            changed.clear()
            for job in kv.get_prefix("jobs/"):
                try_job(kv, job.key)
            changed.wait(2)  # Even without a change, the lock of a dead worker may have expired.


def main() -> None:
    with Client.from_env(prefix=True) as kv:
        while True:
            try:
                work(kv)
            except KvClientError as error:  # for example, most members are down
                print(f"starting again: {error}", file=sys.stderr)
                time.sleep(1)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):  # Ctrl-C ends it
        main()
