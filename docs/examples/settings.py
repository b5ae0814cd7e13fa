"""Follows settings while the program runs. Every key under settings/ is one setting.

KVCTL_ENDPOINTS=127.0.0.1:2379 python settings.py
"""

import contextlib
import sys
import time

from kvclient import KvClientError
from kvclient.sync import Client


def follow(kv: Client) -> None:
    with kv.view("settings/") as view:
        for settings in view:  # each is one revision of the store, never half a transaction
            if not settings.is_stale:
                print({record.key: record.text for record in settings.values()}, flush=True)


def main() -> None:
    with Client.from_env(prefix=True) as kv:
        while True:
            try:
                follow(kv)
            except KvClientError as error:  # the cluster was down at the start
                print(f"starting again: {error}", file=sys.stderr)
                time.sleep(1)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):  # Ctrl-C ends it
        main()
