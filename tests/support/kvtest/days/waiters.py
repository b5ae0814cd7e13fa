"""The waiters in the Lock service. Each waits behind a holder, which lets go only after the repair.

A waiter should then get the lock. If its call has failed, its key must be gone, or that key would hold the
lock and nobody would know.
"""

import time

from kvtest.days.site import Record

_QUEUES = "queue/"


def are_queued(site, clients, count):
    keys = {key for name in clients for key in _keys(site.records(name), "waiter")}
    return len(keys) == count and keys <= site.keys(_QUEUES)


def release(site, clients, timeout_s):
    """Let the holders go. Return each client's `losses`, once there are none or the time is up."""
    for name in clients:
        for key in _keys(site.records(name), "holder"):
            site.delete(key)
    give_up_s = time.time() + timeout_s
    while True:
        time.sleep(0.5)
        records = {name: site.records(name) for name in clients}
        queued = site.keys(_QUEUES)
        found = {name: losses(own, queued, time.time()) for name, own in records.items()}
        if not any(found.values()) or time.time() > give_up_s:
            return found


def losses(records, queued, now_s):
    """Return a failed `wait` for each call without an answer, and an `orphan` for each failed call's key."""
    is_granted = {each.key: each.is_good for each in records if each.kind == "wait"}
    return [
        Record("orphan" if key in is_granted else "wait", key, now_s, now_s, is_good=False)
        for key in _keys(records, "waiter")
        if key not in is_granted or (not is_granted[key] and key in queued)
    ]


def _keys(records, kind):
    return [each.key for each in records if each.kind == kind]
