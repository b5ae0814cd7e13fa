"""Reads the chunks of a snapshot in a thread.

This module must stay uncompiled: compiled by mypyc, a cancelled ``next_chunk`` crashes the process.
"""

import asyncio
from collections.abc import Iterator

__all__ = ["next_chunk"]


async def next_chunk(chunks: Iterator[bytes]) -> bytes | None:
    """Return the next chunk, or None at the end."""
    reading = asyncio.get_running_loop().run_in_executor(None, next, chunks, None)
    try:
        return await asyncio.shield(reading)
    except asyncio.CancelledError:
        # Wait for the thread, because the caller is about to close the snapshot that it is reading.
        await asyncio.gather(reading, return_exceptions=True)
        raise
