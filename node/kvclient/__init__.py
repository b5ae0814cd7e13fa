"""Client library for kvcluster and etcd.

    with Client("127.0.0.1:2379") as kv:
        kv.put("greeting", "hello")
        if record := kv.get("greeting"):
            print(record.text)

`kvclient.aio` has a client for asyncio, which also covers more of etcd's API.  `Election`, `Mirror`,
`Mutex`, `Session`, `WatchBatch` and `Watcher` belong to that client.

Modules are imported when one of their names is first used, because `kvctl` imports this package at every
start, and grpc alone would double its start-up time.

PYTEST_DONT_REWRITE keeps pytest from warning if this is imported before `kvtools.pytest_plugin`.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING

from kvclient._compat.moved import MovedModules

if TYPE_CHECKING:
    from kvclient.election import Election
    from kvclient.errors import (
        AuthenticationFailedError,
        ClientClosedError,
        CompactedError,
        ConnectionFailedError,
        ForkError,
        FutureRevisionError,
        KvClientError,
        LearnerNotReadyError,
        LeaseNotFoundError,
        LockHeldError,
        LockLostError,
        LockTimeoutError,
        MemberNotFoundError,
        NoLeaderError,
        NoSpaceError,
        NotElectedError,
        NotLeaderError,
        PermissionDeniedError,
        QuotaExceededError,
        SnapshotDamagedError,
        SnapshotFileError,
        UnhealthyClusterError,
        WatchCanceledError,
    )
    from kvclient.history import NoHistoryError, UnknownTimeError
    from kvclient.keys import KeyRange, everything, from_key, prefix
    from kvclient.lock import Mutex
    from kvclient.mirror import Mirror
    from kvclient.pinned import ConnectionLostError
    from kvclient.quotas import NoQuotasError
    from kvclient.records import Change, Record
    from kvclient.session import Session
    from kvclient.sync import Client, Lease, Lock, Watch
    from kvclient.tls import TlsConfig
    from kvclient.tokens import Credentials
    from kvclient.watch import WatchBatch, Watcher

__all__ = [
    "AuthenticationFailedError",
    "Change",
    "Client",
    "ClientClosedError",
    "CompactedError",
    "ConnectionFailedError",
    "ConnectionLostError",
    "Credentials",
    "Election",
    "ForkError",
    "FutureRevisionError",
    "KeyRange",
    "KvClientError",
    "LearnerNotReadyError",
    "Lease",
    "LeaseNotFoundError",
    "Lock",
    "LockHeldError",
    "LockLostError",
    "LockTimeoutError",
    "MemberNotFoundError",
    "Mirror",
    "Mutex",
    "NoHistoryError",
    "NoLeaderError",
    "NoQuotasError",
    "NoSpaceError",
    "NotElectedError",
    "NotLeaderError",
    "PermissionDeniedError",
    "QuotaExceededError",
    "Record",
    "Session",
    "SnapshotDamagedError",
    "SnapshotFileError",
    "TlsConfig",
    "UnhealthyClusterError",
    "UnknownTimeError",
    "Watch",
    "WatchBatch",
    "WatchCanceledError",
    "Watcher",
    "everything",
    "from_key",
    "prefix",
]

_MODULES = {
    "Change": "records",
    "Client": "_compat.either",
    "ConnectionLostError": "pinned",
    "Credentials": "tokens",
    "Election": "election",
    "KeyRange": "keys",
    "Lease": "sync",
    "Lock": "sync",
    "Mirror": "mirror",
    "Mutex": "lock",
    "NoHistoryError": "history",
    "NoQuotasError": "quotas",
    "Record": "records",
    "Session": "session",
    "TlsConfig": "tls",
    "UnknownTimeError": "history",
    "Watch": "sync",
    "WatchBatch": "watch",
    "Watcher": "watch",
    "everything": "keys",
    "from_key": "keys",
    "prefix": "keys",
}

sys.meta_path.insert(0, MovedModules())


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value: object = getattr(import_module(f"kvclient.{_MODULES.get(name, 'errors')}"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
