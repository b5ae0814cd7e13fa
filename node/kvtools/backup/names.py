"""The names of an archive's files, which say what each file holds."""

import re
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Final, NamedTuple, overload

__all__ = [
    "FORMAT_VERSION",
    "Segment",
    "Segments",
    "Snapshot",
    "digest_in",
    "folder_of",
    "folder_of_generation",
    "generation_in",
    "parse_snapshot",
]

FORMAT_VERSION: Final = 1


_SNAPSHOT: Final = re.compile(
    r"[^/]+/snapshots/(\d{19})-(\d{12})-(\d{12})-(\d{13})(?:-[0-9a-f]{32}\.json|\.snapshot\.zst(?:\.age)?)",
    re.A,
)
_SEGMENT: Final = re.compile(
    r"[^/]+/changes/(\d{12})-([1-9]\d{0,18})-([1-9]\d{0,18})-(\d{13})-([0-9a-f]{8})-([0-9a-f]{32})\.zst(\.age)?",
    re.A,
)
#: A packed `Segment`: ``after``, ``number``, ``last``, time, fingerprint, digest, whether it is encrypted,
#: and size.  The records sort by revision first, because two writers of version 0.2.0 may have given one
#: number to different revisions.
_PACKED: Final = struct.Struct(">QQQQI16s?Q")


def folder_of(cluster_id: int) -> str:
    return f"v{FORMAT_VERSION}-{cluster_id:016x}"


def folder_of_generation(number: int) -> str:
    return f"generation-{number}"


def generation_in(folder: str) -> int | None:
    match = re.fullmatch(r"generation-([1-9][0-9]{0,8})", folder)
    return int(match[1]) if match else None


def digest_in(name: str) -> int:
    """Return the digest in the name of a segment or a manifest."""
    return int(name.rpartition("-")[2].partition(".")[0], 16)


class Snapshot(NamedTuple):
    """A snapshot's data file or manifest.  Files are ordered by number, because clocks can jump."""

    revision: int
    number: int
    #: The number of the last segment that was stored before the snapshot began.
    segment: int
    time_ms: int
    name: str = ""

    def stem(self, cluster_id: int) -> str:
        """Return the common prefix of the names of the data file and the manifest."""
        numbers = f"{self.revision:019}-{self.number:012}-{self.segment:012}-{self.time_ms:013}"
        return f"{folder_of(cluster_id)}/snapshots/{numbers}"


def parse_snapshot(name: str) -> Snapshot | None:
    match = _SNAPSHOT.fullmatch(name)
    return match and Snapshot(int(match[1]), int(match[2]), int(match[3]), int(match[4]), name)


class Segment(NamedTuple):
    """A file of changes, which leads from revision ``after`` to revision ``last``."""

    number: int
    after: int
    last: int
    time_ms: int
    #: CRC-32 of the events of revision ``last``, or 0 if they are unknown.
    fingerprint: int
    name: str = ""
    size_bytes: int = 0

    def stem(self, cluster_id: int) -> str:
        """Return its name up to the digest."""
        numbers = f"{self.number:012}-{self.after}-{self.last}-{self.time_ms:013}-{self.fingerprint:08x}"
        return f"{folder_of(cluster_id)}/changes/{numbers}"


@dataclass(frozen=True, slots=True)
class Segments(Sequence[Segment]):
    """A sequence of segments, packed into 61 bytes each because a busy cluster writes 21,600 a day.

    Slices share the memory.
    """

    cluster_id: int = 0
    packed: bytes | memoryview = field(default=b"", repr=False)

    @staticmethod
    def pack(name: str, size_bytes: int) -> bytes | None:
        """Return the packed record for a file, or None if it is not a segment."""
        if not (match := _SEGMENT.fullmatch(name)):
            return None
        numbers = map(int, match.group(2, 1, 3, 4))
        return _PACKED.pack(*numbers, int(match[5], 16), bytes.fromhex(match[6]), match[7], size_bytes)

    @classmethod
    def join(cls, cluster_id: int, packed: list[bytes]) -> "Segments":
        """Sort and concatenate the records from `pack`."""
        packed.sort()
        # `bytes.join` would need 80 more bytes for each segment.
        joined = bytearray()
        for segment in packed:
            joined += segment
        return cls(cluster_id, memoryview(joined))

    def __len__(self) -> int:
        return len(self.packed) // _PACKED.size

    @overload
    def __getitem__(self, index: int) -> Segment: ...
    @overload
    def __getitem__(self, index: slice) -> "Segments": ...
    def __getitem__(self, index: int | slice) -> "Segment | Segments":
        at = range(0, len(self.packed), _PACKED.size)[index]
        if isinstance(at, range):
            assert at.step == _PACKED.size
            return Segments(self.cluster_id, memoryview(self.packed)[at.start : at.stop])
        after, number, *rest, digest, is_encrypted, size_bytes = _PACKED.unpack_from(self.packed, at)
        numbers = number, after, *rest
        name = f"{Segment(*numbers).stem(self.cluster_id)}-{digest.hex()}.zst{'.age' * is_encrypted}"
        return Segment._make((*numbers, name, size_bytes))

    def spans(self) -> Iterator[tuple[int, int, int, int]]:
        """Yield ``number``, ``after``, ``last`` and ``time_ms``, much faster than building each `Segment`."""
        return map(itemgetter(1, 0, 2, 3), _PACKED.iter_unpack(self.packed))
