"""Reads a running server's snapshot, whether the server is kvnode or etcd."""

import tempfile
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from itertools import takewhile
from pathlib import Path

from kvclient._services.client import Client
from kvnode.backup.replay import is_auth_record
from kvnode.etcd_files.opening import open_snapshot
from kvnode.storage.errors import StorageError
from kvnode.storage.keyspace import REVISION_PREFIX
from kvnode.storage.snapshots import MAGIC, SnapshotReader
from kvnode.system import scratch_file

from kvtools.changes.errors import BackupError
from kvtools.changes.threads import in_thread

__all__ = ["downloaded", "read_users"]


@asynccontextmanager
async def downloaded(client: Client, scratch: Path | None) -> AsyncIterator[Path]:
    """Save a snapshot in a temporary file.

    Raises:
        BackupError: The file can't be written, or the snapshot can't be read.
    """
    try:
        with scratch_file(scratch) as (file, path):
            async with aclosing(client.maintenance.snapshot()) as chunks:
                async for chunk in chunks:
                    file.write(chunk.data)
            file.flush()
            yield path
    except StorageError as error:
        raise BackupError(f"the server's snapshot can't be used: {error}") from error
    except OSError as error:
        where = scratch or tempfile.gettempdir()
        raise BackupError(f"can't keep a snapshot in {where}: {error.strerror} (--scratch-dir)") from error


async def read_users(client: Client, scratch: Path | None) -> dict[bytes, bytes]:
    """Return the records about users and roles.  Only a snapshot has the hashes of passwords."""
    records = await _users_of_member(client)
    if records is not None:
        return records
    async with downloaded(client, scratch) as path:
        return await in_thread(lambda: _users_in(path))


async def _users_of_member(client: Client) -> dict[bytes, bytes] | None:
    """Read only the beginning of a member's snapshot.  Return None if the server is etcd."""
    reader = SnapshotReader(allows_digest=True)
    records = dict[bytes, bytes]()
    async with aclosing(client.maintenance.snapshot()) as chunks:
        async for chunk in chunks:
            if reader.header is None and not chunk.data.startswith(MAGIC):
                return None
            try:
                found = reader.feed(chunk.data)
            except StorageError as error:
                raise BackupError(f"the server's snapshot can't be used: {error}") from error
            for key, value in found:
                if key >= REVISION_PREFIX:
                    return records
                if is_auth_record(key):
                    records[key] = value
    return records


def _users_in(path: Path) -> dict[bytes, bytes]:
    with open_snapshot(path) as snapshot:
        head = takewhile(lambda record: record[0] < REVISION_PREFIX, snapshot.records())
        return {key: value for key, value in head if is_auth_record(key)}
