"""The version of the cluster as a whole, and its downgrade, if one is in progress.

Both are replicated, as in etcd, so all members report the same values.  The numbers are versions of the etcd
API that is served, and don't affect the data format.  They follow etcd's rules so that its upgrade and
downgrade procedures, and programs that check the version, keep working.
"""

import json
import re
from typing import Final, NamedTuple

from kvnode.apply.errors import (
    ApplyError,
    DowngradeInProgressError,
    InvalidDowngradeTargetError,
    MalformedCommandError,
)
from kvnode.storage.engine import ReadView, WriteBatch
from kvnode.storage.keyspace import meta_key

__all__ = [
    "CLUSTER_VERSION",
    "ClusterVersion",
    "MinorVersion",
    "decode_downgrade",
    "decode_version",
    "encode_downgrade",
    "encode_version",
    "parse_minor_version",
]

VERSION_KEY: Final = meta_key("cluster_version")
DOWNGRADE_KEY: Final = meta_key("downgrade_target")

_SEMVER: Final = re.compile(
    r"([0-9]{1,18})\.([0-9]{1,18})\.([0-9]{1,18})(-[0-9A-Za-z.-]*)?(\+[0-9A-Za-z.-]*)?"
)
#: What ``encode_version`` writes.
_PAYLOAD: Final = re.compile(rb"\[([0-9]{1,18}), ([0-9]{1,18})\]")


class MinorVersion(NamedTuple):
    """A version without its patch level."""

    major: int
    minor: int

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}.0"

    @property
    def short(self) -> str:
        """The version without a patch level, as in responses about downgrades."""
        return f"{self.major}.{self.minor}"

    @property
    def previous(self) -> "MinorVersion":
        """The only version that a cluster of this version can be downgraded to."""
        return MinorVersion(self.major, self.minor - 1)


#: The version of a cluster whose members all run this program.
CLUSTER_VERSION: Final = MinorVersion(3, 6)


def parse_minor_version(text: str) -> MinorVersion | None:
    """Parse a version like ``3.5.1`` or ``3.5``; None if the text is not a version."""
    match = _SEMVER.fullmatch(text) or _SEMVER.fullmatch(text + ".0")
    return None if match is None else MinorVersion(int(match[1]), int(match[2]))


def encode_version(version: MinorVersion) -> bytes:
    """Return the payload of a CLUSTER_VERSION command."""
    return json.dumps(list(version)).encode()


def decode_version(payload: bytes) -> MinorVersion:
    """Return the version that ``encode_version`` was given.

    Raises:
        MalformedCommandError: ``encode_version`` did not make the payload.
    """
    match = _PAYLOAD.fullmatch(payload)
    if match is None:
        raise MalformedCommandError
    return MinorVersion(int(match[1]), int(match[2]))


def encode_downgrade(target: MinorVersion | None) -> bytes:
    """Return the payload of a DOWNGRADE command; None ends a downgrade."""
    return b"" if target is None else encode_version(target)


def decode_downgrade(payload: bytes) -> MinorVersion | None:
    """Return what ``encode_downgrade`` was given; raises as ``decode_version``."""
    return decode_version(payload) if payload else None


class ClusterVersion:
    """The replicated version and downgrade of one cluster."""

    def __init__(self, version: MinorVersion = CLUSTER_VERSION, target: MinorVersion | None = None) -> None:
        #: The version that all members support.
        self.version = version
        #: The target of the downgrade in progress, or None.
        self.downgrade_target = target

    @classmethod
    def open(cls, engine: ReadView) -> "ClusterVersion":
        """Read both from the state database; a new cluster has this program's version."""
        version = engine.get(VERSION_KEY)
        target = engine.get(DOWNGRADE_KEY)
        return cls(
            CLUSTER_VERSION if version is None else decode_version(version),
            None if target is None else decode_version(target),
        )

    def check_downgrade(self, target: MinorVersion) -> ApplyError | None:
        """Return why a downgrade to ``target`` can't begin, or None."""
        if target != self.version.previous:
            return InvalidDowngradeTargetError()
        return None if self.downgrade_target is None else DowngradeInProgressError()

    def set_version(self, version: MinorVersion, batch: WriteBatch) -> None:
        """Change the version, in memory and in ``batch``."""
        self.version = version
        batch.put(VERSION_KEY, encode_version(version))

    def set_downgrade(self, target: MinorVersion | None, batch: WriteBatch) -> None:
        """Begin a downgrade, or end it with None, in memory and in ``batch``."""
        self.downgrade_target = target
        if target is None:
            batch.delete(DOWNGRADE_KEY)
        else:
            batch.put(DOWNGRADE_KEY, encode_version(target))

    @property
    def due(self) -> MinorVersion:
        """The version that the leader should set: the downgrade's target, or else this program's."""
        return self.downgrade_target or CLUSTER_VERSION
