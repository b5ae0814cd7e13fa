"""The file ``identity.json``: whose data a directory has, and in which format."""

import json
import zlib
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvnode.storage.directory.layout import IDENTITY, DataPaths
from kvnode.storage.durable import write_file
from kvnode.storage.errors import DAMAGE_ERRORS, DataDirectoryDamagedError, DataDirectoryError

__all__ = ["LEVELED_VERSION", "Identity", "encode_identity", "raise_format_version", "read_identity"]

#: Since format 4, the state database may refer to large values in the Raft log's files.  A directory in
#: format 3 is still readable, and is marked as format 4 when it is opened.
_FORMAT_VERSION: Final = 4
#: Format 5 has the same layout as format 4.  It is set once the cluster's feature level is above 0, to lock
#: out kvnode 0.1.0, which would skip commands that it doesn't know.  The level itself is in the state
#: database.
LEVELED_VERSION: Final = 5
_READABLE_VERSIONS: Final = (3, 4, 5)


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """The member that the data belong to.  Both IDs are 64-bit and not 0."""

    cluster_id: int
    member_id: int

    def __str__(self) -> str:
        return f"member {self.member_id:x} of cluster {self.cluster_id:x}"


def read_identity(directory: Path | DataPaths) -> Identity | None:
    """Return the identity in a directory; None if no member has completed it.  Needs no lock.

    Raises:
        DataDirectoryDamagedError: The file is damaged.
        DataDirectoryError: It can't be read for another reason.
    """
    file = (directory.root if isinstance(directory, DataPaths) else directory) / IDENTITY
    try:
        paths = directory if isinstance(directory, DataPaths) else DataPaths.of(directory)
        text = paths.entry(IDENTITY).read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        kind = DataDirectoryDamagedError if error.errno in DAMAGE_ERRORS else DataDirectoryError
        raise kind(str(file), f"can't be read: {error.strerror}") from error
    return _decode_identity(file, text)


def raise_format_version(paths: DataPaths, version: int = _FORMAT_VERSION) -> None:
    """Keep older versions out of a directory, because they would misread what this one writes."""
    file = paths.entry(IDENTITY)
    identity = read_identity(paths)
    if identity is not None and json.loads(file.read_bytes())["format_version"] < version:
        write_file(file, encode_identity(identity, version))


def encode_identity(identity: Identity, version: int = _FORMAT_VERSION) -> bytes:
    fields = {
        "format_version": version,
        "cluster_id": f"{identity.cluster_id:016x}",
        "member_id": f"{identity.member_id:016x}",
    }
    return json.dumps(fields | {"checksum": _checksum(fields)}, indent=2).encode() + b"\n"


def _decode_identity(file: Path, text: bytes) -> Identity:
    try:
        fields = json.loads(text)
        checksum = fields.pop("checksum")
        if checksum != _checksum(fields):
            raise DataDirectoryDamagedError(str(file), "the checksum does not match")
        if fields["format_version"] not in _READABLE_VERSIONS:
            raise DataDirectoryError(
                str(file),
                f"format version {fields['format_version']}; this kvnode reads only"
                f" {_READABLE_VERSIONS[0]} to {_READABLE_VERSIONS[-1]}",
            )
        return Identity(cluster_id=int(fields["cluster_id"], 16), member_id=int(fields["member_id"], 16))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise DataDirectoryDamagedError(str(file), f"can't be read: {error!r}") from error


def _checksum(fields: dict[str, object]) -> str:
    return f"{zlib.crc32(json.dumps(fields, sort_keys=True).encode()):08x}"
