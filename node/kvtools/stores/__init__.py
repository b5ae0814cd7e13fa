"""Where backups are kept: a folder, S3, Google Cloud Storage or Azure Blob; and how their files are packed.

All calls block, and may come from several threads. The libraries are imported when they are first needed.
"""

import re
from pathlib import Path

from kvtools.stores.base import Entry, Store, StoreOptions
from kvtools.stores.errors import DamagedError, DeniedError, MissingError, StoreError, WrongKeyError
from kvtools.stores.folder import Folder
from kvtools.stores.key import Key
from kvtools.stores.packing import pack, suffix, unpack

__all__ = [
    "DamagedError",
    "DeniedError",
    "Entry",
    "Key",
    "MissingError",
    "Store",
    "StoreError",
    "StoreOptions",
    "WrongKeyError",
    "open_store",
    "pack",
    "suffix",
    "unpack",
]


def open_store(url: str, options: StoreOptions | None = None) -> Store:
    """The store at a path, ``file:///path``, ``s3://bucket/prefix``, ``gs://...`` or ``az://container/...``.

    ``#``, ``?`` and ``%`` are ordinary characters, as they are for `aws s3`. Credentials come from the
    cloud's usual variables and files, or else from the identity of the pod or the machine.

    Raises:
        StoreError: the URL or an option is invalid.
    """
    scheme, separator, rest = url.partition("://")
    bucket, _, prefix = rest.partition("/")
    # With a slash or a colon too few, the backups would go into a local folder named "s3:" or "s3".
    if url and not separator and not re.match(r"\s*(s3|gs|az|file|https?)(:|//)", url, re.I):
        _check_folder(url, options or StoreOptions())
        return Folder(Path(url))
    if scheme.lower() == "file" and rest.startswith("/"):
        return Folder(Path(rest))
    if scheme.lower() in ("s3", "gs", "az") and bucket:
        from kvtools.stores.bucket import Bucket

        return Bucket(scheme.lower(), bucket, prefix.lstrip("/").removesuffix("/"), options or StoreOptions())
    raise StoreError(
        f"{url!r} is neither a folder, nor file:///path, s3://bucket, gs://bucket or az://container"
    )


def _check_folder(path: str, options: StoreOptions) -> None:
    """Raise an error if the user probably didn't mean this local folder."""
    if path.startswith("~/") and not Path(path).exists():
        raise StoreError(f"the shell has not expanded the ~ in {path!r}; write $HOME{path[1:]}")
    if options.endpoint or options.region:
        raise StoreError(
            f"{path!r} is a local folder, but an endpoint or a region was given."
            " A bucket's URL begins with s3://, gs:// or az://"
        )
