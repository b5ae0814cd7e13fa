"""Of several processes, only the leader works. If it dies, another one takes over.

KVCTL_ENDPOINTS=127.0.0.1:2379 python leader.py [NAME]
"""

import contextlib
import os
import sys
import time

from kvclient import KvClientError
from kvclient.sync import Client


def lead(kv: Client, name: str) -> None:
    # If this process dies, the next one leads after ttl_s.
    with kv.election("leader", ttl_s=5) as election:
        election.campaign(name)  # waits until this process leads
        print(f"{name} leads", flush=True)
        while not election.is_lost:
            time.sleep(0.1)  # do the work here, in small steps
        print(f"{name} no longer leads", flush=True)


def main() -> None:
    name = sys.argv[1] if sys.argv[1:] else f"process {os.getpid()}"
    with Client.from_env(prefix=True) as kv:
        while True:
            try:
                lead(kv, name)
            except KvClientError as error:  # for example, most members are down
                print(f"starting again: {error}", file=sys.stderr)
                time.sleep(1)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):  # Ctrl-C ends it
        main()
