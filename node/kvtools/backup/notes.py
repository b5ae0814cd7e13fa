"""Notes: an archive's metadata, stored in the names of empty files.

One listing therefore reads them all, even for a writer that can't decrypt.  They refer to segments (numbered
files of changes) and to generations (the parts of an archive that each have one history).
"""

from contextlib import suppress
from typing import Final, NamedTuple

from kvtools.backup.names import folder_of

__all__ = [
    "Branch",
    "Claim",
    "Damage",
    "Hole",
    "KeysDigest",
    "LagHole",
    "Note",
    "Origin",
    "Resumed",
    "UnprovenBoundary",
    "UsersHole",
    "name_of",
    "parse_note",
]


class Claim(NamedTuple):
    """A writer has taken over the upload of segments.  The highest claim wins."""

    sequence: int
    #: Random, to order the claims of writers that start together.
    token: int
    #: The number and the digest of the writer's first segment.
    segment: int
    digest: int
    #: The digest of the segment that it continues.
    former_digest: int


class Origin(NamedTuple):
    """The history ID and the leader's term ID under which ``revision`` was written.

    They also apply to the following revisions, up to the next `Origin`.
    """

    revision: int
    auth_revision: int
    history_id: int
    term_id: int


class Hole(NamedTuple):
    """A period in which keys were written at unknown times.  Only its ends can be restored by time."""

    from_ms: int
    to_ms: int
    from_revision: int
    to_revision: int
    #: The number of the segment that has the changes.
    segment: int = 0


class UsersHole(Hole):
    """The keys of this period are known, but its users are not."""


class LagHole(Hole):
    """The cluster was a standby, and may lack what its source wrote in this period."""


class Branch(NamedTuple):
    """The history got a new ID, because the cluster took over from its source or was recovered."""

    history_id: int
    parent_id: int


class UnprovenBoundary(NamedTuple):
    """The files after these numbers may be from another history: no comparison was possible."""

    snapshot: int
    segment: int


class Resumed(NamedTuple):
    """A cluster has continued this generation after the later ``generation`` began."""

    generation: int
    #: How many files the later generation had at that time (`Catalog.files_written`).  If it has more files
    #: now, another cluster has kept writing to it. 0 means that both clusters were already known to be
    #: running.
    files: int


class Damage(NamedTuple):
    """The file with this digest was found damaged, so every later verification reads it again."""

    digest: int


class KeysDigest(NamedTuple):
    """The digest of all keys at a revision, for a writer that can't decrypt the archive."""

    revision: int
    digest: int


Note = Claim | Origin | Hole | Branch | UnprovenBoundary | Resumed | Damage | KeysDigest

#: The file name prefix of each kind of note, and whether each field is decimal or hexadecimal.
_NAME_FORMATS: Final[dict[type[Note], tuple[str, str]]] = {
    Claim: ("writers/claim", "dxdxx"),
    Origin: ("notes/origin", "ddxx"),
    Hole: ("notes/hole", "ddddd"),
    UsersHole: ("notes/users", "ddddd"),
    LagHole: ("notes/lag", "ddddd"),
    Branch: ("notes/branch", "xx"),
    UnprovenBoundary: ("notes/doubt", "dd"),
    Resumed: ("notes/resumed", "dd"),
    Damage: ("notes/damage", "x"),
    KeysDigest: ("notes/keys", "dx"),
}


def name_of(cluster_id: int, note: Note) -> str:
    start, bases = _NAME_FORMATS[type(note)]
    return "-".join([f"{folder_of(cluster_id)}/{start}", *map(format, note, bases)])


def parse_note(name: str) -> Note | None:
    prefix, *fields = name.partition("/")[2].split("-")
    for kind, (start, bases) in _NAME_FORMATS.items():
        if prefix == start:
            with suppress(ValueError):
                pairs = zip(fields, bases, strict=True)
                return kind._make(int(field, 16 if base == "x" else 10) for field, base in pairs)
    return None
