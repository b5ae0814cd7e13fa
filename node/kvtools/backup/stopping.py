"""Runs an archiver until it is told to stop, and reports whether the archive has the last writes."""

import asyncio
import logging
from contextlib import suppress
from typing import Final

from kvclient._services.client import Client
from kvclient._transport.retry import is_temporary
from kvclient.errors import KvClientError

from kvtools.backup.archive import Archive
from kvtools.backup.archiver import Archiver
from kvtools.backup.status import Settings
from kvtools.changes.errors import BackupError
from kvtools.changes.reader import current

__all__ = ["archive_until"]

logger = logging.getLogger(__name__)

#: The time allowed for archiving the last writes.  Kubernetes kills a process 30 s after SIGTERM.
_CATCH_UP_S: Final = 15.0


async def archive_until(stop: asyncio.Event, client: Client, archive: Archive, settings: Settings) -> None:
    """Archive until ``stop`` is set, then catch up.  Raise BackupError if the last writes are missing.

    If the cluster has shut down first, so that its last revision is unknown, only warn.
    """
    archiver = Archiver(client, archive, settings)
    task = asyncio.create_task(archiver.run())
    task.add_done_callback(lambda _: stop.set())
    final_revision = 0
    try:
        await stop.wait()
        if settings.is_continuous and not task.done():
            async with asyncio.timeout(_CATCH_UP_S):
                final_revision = (await current(client)).revision
                await archiver.catch_up(final_revision)
        return
    except KvClientError as error:
        if not is_temporary(error):
            raise _incomplete(str(error)) from None
    except TimeoutError:
        pass
    finally:
        task.cancel()  # It then uploads what it has read.
        with suppress(asyncio.CancelledError):
            await task
    if (stored := archiver.restorable_revision) < max(final_revision, 1):
        raise _incomplete("; ".join(archiver.status.errors.values()) or "it is too far behind")
    if not final_revision:
        logger.warning(
            "the backup ends at revision %d; no member answers to confirm that it is the last", stored
        )


def _incomplete(reason: str) -> BackupError:
    return BackupError(f"the backup has stopped, and may lack the last writes: {reason}")
