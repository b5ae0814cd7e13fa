"""Passes what kopf reads through `clients.intake`. kopf itself would parse each answer whole."""

import json
from collections.abc import AsyncIterator
from typing import Any, cast

import aiohttp
from aiohttp.connector import Connection

from kvoperator.clients.intake import admit
from kvoperator.clients.json_stream import CHUNK_BYTES, read_list, read_objects

__all__ = ["AdmittedResponse"]


class AdmittedResponse(aiohttp.ClientResponse):
    """kopf reads a list with ``json``, and a watch with ``content.iter_chunked``."""

    async def start(self, connection: Connection) -> aiohttp.ClientResponse:
        await super().start(connection)
        if self.ok and "watch" in self.url.query:
            self.content = cast(aiohttp.StreamReader, _Events(self.content))
        return self

    async def json(self, **options: Any) -> Any:
        # Discovery has shorter paths than /apis/GROUP/VERSION/TYPE.
        if self.ok and len(self.url.path.partition("/apis/")[2].split("/")) > 2:
            return await read_list(self.content.iter_chunked(CHUNK_BYTES), admit)
        return await super().json(**options)


class _Events:
    def __init__(self, content: aiohttp.StreamReader) -> None:
        self._content = content

    def __getattr__(self, name: str) -> Any:
        return getattr(self._content, name)

    async def iter_chunked(self, _size: int) -> AsyncIterator[bytes]:
        async for event in read_objects(self._content.iter_chunked(CHUNK_BYTES)):
            yield json.dumps({**event, "object": admit(event.get("object") or {})}).encode() + b"\n"
