"""The interface of a store for backups, which a local folder and a cloud's bucket implement."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Final

__all__ = ["PIECE_BYTES", "Entry", "Store", "StoreOptions"]

PIECE_BYTES: Final = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreOptions:
    """How to reach a bucket. A folder needs none of this."""

    endpoint: str | None = None
    region: str | None = None
    addressing_style: str = "auto"
    """For S3: auto, path or virtual."""
    ca_file: Path | None = None
    """More CAs to trust. Default: the PEM text in $KV_STORE_CA, or the file $AWS_CA_BUNDLE."""
    retries: int = 5
    patient_until_s: float = -inf
    """Until this time of `time.monotonic`, a connection that fails is tried again, however often."""


@dataclass(frozen=True, slots=True)
class Entry:
    name: str
    size: int
    modified: float
    """Seconds since 1970, by the store's clock."""


class Store(ABC):
    """Files with names such as ``a/b``. Every method can raise StoreError."""

    @abstractmethod
    def url(self, name: str = "") -> str: ...

    @abstractmethod
    def put(self, name: str, data: bytes | Iterable[bytes], *, size_hint: int = 0) -> int:
        """Write or replace a file, and return its size. It appears only when it is complete and durable.

        If ``data`` raises an exception, nothing appears, and the caller gets that exception. A file of more
        than 80 GB needs ``size_hint``, an estimate of its size.
        """

    @abstractmethod
    def get(self, name: str) -> Iterator[bytes]:
        """Read a file in pieces."""

    @abstractmethod
    def exists(self, name: str) -> bool: ...

    @abstractmethod
    def delete(self, name: str) -> None:
        """Delete a file, if it exists."""

    @abstractmethod
    def scan(self, folder: str = "") -> Iterator[Entry]:
        """Stream the entries in and below ``folder``, in any order.

        Names are relative to the store's root.
        """

    def scan_after(self, folder: str, name: str) -> Iterator[Entry]:
        """Like `scan`, for the files whose names sort after ``name``."""
        return (entry for entry in self.scan(folder) if entry.name > name)

    def list(self, folder: str = "") -> list[Entry]:
        """What `scan` yields, sorted by name."""
        return sorted(self.scan(folder), key=lambda entry: entry.name)

    def read(self, name: str) -> bytes:
        return b"".join(self.get(name))

    def __str__(self) -> str:
        return self.url()
