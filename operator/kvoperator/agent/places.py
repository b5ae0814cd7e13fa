"""Where a snapshot is stored: a file on a mounted volume, or an object in a bucket.

Each snapshot has its checksum in a file next to it, ``<name>.sha256``, in the format of ``sha256sum -c``.
So it can still be checked after its KVSnapshot was deleted.
"""

import glob
import hashlib
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvtools.stores import DeniedError, MissingError, Store, StoreOptions, open_store
from kvtools.stores.folder import Folder

from kvoperator.agent.errors import AgentError

__all__ = ["Place", "place_of"]

_CHECKSUM_SUFFIX: Final = ".sha256"


class Place:
    """The location of one snapshot. Every method blocks, and can raise StoreError."""

    def __init__(self, store: Store, name: str) -> None:
        self._store = store
        self._name = name

    def __str__(self) -> str:
        return self._store.url(self._name)

    def write(self, pieces: Iterable[bytes], size_hint: int = 0) -> tuple[int, str]:
        """Write the file and its checksum. Returns its size and its SHA-256."""
        digest = hashlib.sha256()

        def hashed() -> Iterator[bytes]:
            for piece in pieces:
                digest.update(piece)
                yield piece

        if isinstance(self._store, Folder):
            # An earlier agent may still be writing, although its pod was deleted. Deleting its temporary file
            # makes it fail.
            for part_file in glob.glob(f"{glob.escape(str(self))}*.part"):
                with suppress(OSError):
                    Path(part_file).unlink()
        size = self._store.put(self._name, hashed(), size_hint=size_hint)
        self.write_checksum(digest.hexdigest())
        return size, digest.hexdigest()

    def write_checksum(self, sha256: str) -> None:
        self._store.put(self._name + _CHECKSUM_SUFFIX, f"{sha256}  {self._name}\n".encode())

    def pieces(self) -> Iterator[bytes]:
        return self._store.get(self._name)

    def exists(self) -> bool:
        """Whether the agent can see the file."""
        # Without the right to list the bucket, S3 answers 403 for a missing object.
        with suppress(DeniedError):
            return self._store.exists(self._name)
        return False

    def checksum(self) -> str | None:
        """The checksum beside the file, if the agent can see one. A snapshot also has checksums inside."""
        with suppress(MissingError, DeniedError):
            match = re.match(rb"\s*([0-9a-fA-F]{64})\b", self._store.read(self._name + _CHECKSUM_SUFFIX))
            return match[1].decode().lower() if match else None
        return None


def place_of(location: str, options: StoreOptions | None = None) -> Place:
    """The place that ``file:///path`` or ``s3://bucket/key`` names; likewise ``gs://`` and ``az://``.

    A location is not a URL: ``#``, ``?`` and ``%`` are ordinary characters, as they are for `aws s3`.

    Raises:
        AgentError: the location has none of these forms.
    """
    match = re.fullmatch(r"(file:///|(?:s3|gs|az)://[^/]+/)(.*/)?([^/]+)", location, re.I | re.DOTALL)
    if match is None:
        raise AgentError(f"location {location!r} is neither file:///path nor s3://, gs:// or az://bucket/key")
    return Place(open_store(match[1] + (match[2] or ""), options), match[3])
