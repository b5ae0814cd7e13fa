"""The operator's HTTP requests to pods. A team chooses their images, so it may also choose their answers."""

from collections.abc import Mapping
from typing import Final

import aiohttp

__all__ = ["ask_pod"]

_MAX_BYTES: Final = 256 << 10


async def ask_pod(
    session: aiohttp.ClientSession,
    url: str,
    *,
    body: Mapping[str, object] | None = None,
    lines: tuple[str, ...] = ("",),
) -> tuple[int, str]:
    """Return the status code, and those lines of the answer that begin with one of ``lines``.

    It follows no redirect, because NetworkPolicies admit the operator where they don't admit the team.

    Raises:
        aiohttp.ClientError, OSError: there is no answer, or it is too long.
    """
    starts = tuple(start.encode() for start in lines)
    async with session.request(
        "GET" if body is None else "POST",
        url,
        json=body,
        allow_redirects=False,
        auto_decompress=False,
        headers={"Accept-Encoding": "identity"},
    ) as response:
        kept, last = bytearray(), b""
        async for chunk in response.content.iter_chunked(_MAX_BYTES // 4):
            *complete, last = (last + chunk).split(b"\n")
            kept += b"".join(line + b"\n" for line in complete if line.startswith(starts))
            if len(kept) + len(last) > _MAX_BYTES:
                raise aiohttp.ClientPayloadError(f"the answer has more than {_MAX_BYTES >> 10} KiB")
        return response.status, (kept + (last if last.startswith(starts) else b"")).decode(errors="replace")
