"""Polls ``--quota-file``, so that the quota can change without a restart."""

import asyncio
import logging
from pathlib import Path
from typing import Final

from kvnode.base.beat import align_to_tick
from kvnode.server.stats import MemberStats

__all__ = ["follow_quota_file"]

POLL_INTERVAL_S: Final = 1.0

log = logging.getLogger(__name__)


async def follow_quota_file(path: Path | None, stats: MemberStats) -> None:
    """Keep ``stats.file_quota_bytes`` up to date.  While the file can't be used, the quota stays as it is."""
    problem = ""
    while path is not None:
        try:
            quota_bytes = await asyncio.to_thread(_read, path)
        except (OSError, ValueError) as error:
            if str(error) != problem:
                log.warning("the quota stays as it is, because --quota-file can't be used: %s", error)
            problem = str(error)
        else:
            if quota_bytes != stats.file_quota_bytes:
                log.info("the quota is %d bytes, as %s says", quota_bytes, path)
            stats.file_quota_bytes = quota_bytes
            problem = ""
        await asyncio.sleep(align_to_tick(POLL_INTERVAL_S))


def _read(path: Path) -> int:
    text = path.read_text().strip()
    if not text.isdecimal() or not 0 < int(text) < 2**63:
        raise ValueError(f"{path} has {text[:40]!r}, not a number of bytes above 0")
    return int(text)
