"""A folder as a store. obstore's local store isn't used, because it doesn't sync its files."""

import os
import re
import secrets
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from kvnode.storage.durable import make_directory, sync_directory

from kvtools.stores.base import PIECE_BYTES, Entry, Store
from kvtools.stores.errors import DeniedError, MissingError, StoreError

__all__ = ["Folder"]

_UNFINISHED: Final = re.compile(r".*\.[0-9a-f]{8}\.part")
_ABANDONED_S: Final = 3600
"""An unfinished file that hasn't grown for this long belongs to a writer that was killed."""


class Folder(Store):
    def __init__(self, root: Path) -> None:
        self._root = root.absolute()
        self._cleaned_folders: set[Path] = set()

    def url(self, name: str = "") -> str:
        return str(self._root / name)

    def put(self, name: str, data: bytes | Iterable[bytes], *, size_hint: int = 0) -> int:
        path = self._path(name)
        size = 0
        # `tempfile` would make the file readable only by its owner.
        part = path.with_name(f"{path.name}.{secrets.token_hex(4)}.part")
        with _as_store_error(path, "written"):
            if not path.parent.exists():
                make_directory(path.parent)
            self._delete_abandoned_files(path.parent)
            file = part.open("xb")
        try:
            for piece in [data] if isinstance(data, bytes) else data:
                with _as_store_error(path, "written"):
                    size += file.write(piece)
            with _as_store_error(path, "written"):
                file.flush()
                os.fsync(file.fileno())
                file.close()  # Windows can't rename or delete an open file.
                part.replace(path)
                sync_directory(path.parent)
        finally:
            with suppress(OSError):
                file.close()
            with suppress(OSError):
                part.unlink()
        return size

    def get(self, name: str) -> Iterator[bytes]:
        path = self._path(name)
        with _as_store_error(path, "read"), path.open("rb") as file:
            while piece := file.read(PIECE_BYTES):
                yield piece

    def exists(self, name: str) -> bool:
        with _as_store_error(self._path(name), "read"):
            return self._path(name).is_file()

    def delete(self, name: str) -> None:
        with _as_store_error(self._path(name), "deleted"):
            self._path(name).unlink(missing_ok=True)

    def scan(self, folder: str = "") -> Iterator[Entry]:
        top = self._path(folder)
        with _as_store_error(top, "listed"):
            yield from self._walk(top)

    def _walk(self, folder: Path) -> Iterator[Entry]:
        prefix = "" if folder == self._root else f"{folder.relative_to(self._root).as_posix()}/"
        # Ignore files and folders that are deleted during the walk.  Also skip a volume's lost+found, which
        # only root may read.
        with suppress(FileNotFoundError), os.scandir(folder) as files:
            for file in files:
                if file.is_dir():
                    yield from () if file.name == "lost+found" else self._walk(folder / file.name)
                elif not _UNFINISHED.fullmatch(file.name):
                    with suppress(FileNotFoundError):
                        stat = file.stat()
                        yield Entry(prefix + file.name, stat.st_size, stat.st_mtime)

    def _path(self, name: str) -> Path:
        if name.startswith("/") or ".." in name.split("/"):
            raise StoreError(f"{name!r} is not a name inside {self}")
        return self._root / name

    def _delete_abandoned_files(self, folder: Path) -> None:
        """Delete the unfinished files of killed writers, once for each folder."""
        if folder not in self._cleaned_folders:
            self._cleaned_folders.add(folder)
            for path in folder.glob("*.part"):
                with suppress(OSError):
                    if _UNFINISHED.fullmatch(path.name) and time.time() - path.stat().st_mtime > _ABANDONED_S:
                        path.unlink()


@contextmanager
def _as_store_error(path: Path, verb: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if isinstance(error, FileNotFoundError) and verb == "read":
            raise MissingError(f"{path} does not exist") from error
        kind = DeniedError if isinstance(error, PermissionError) else StoreError
        raise kind(f"{path} can't be {verb}: {error.strerror}") from error
