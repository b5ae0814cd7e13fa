"""The file ``identity.json``: whose data a directory has, and in which format."""

import json
import zlib
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvnode.storage.directory.layout import IDENTITY, DataPaths
from kvnode.storage.errors import DAMAGE_ERRORS, DataDirectoryDamagedError, DataDirectoryError

__all__ = ["FORMAT_VERSION", "Identity", "encode_identity", "read_identity"]

#: ``migration`` describes the earlier formats.
FORMAT_VERSION: Final = 5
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


def encode_identity(identity: Identity, version: int = FORMAT_VERSION) -> bytes:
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
