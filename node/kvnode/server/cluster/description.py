"""What a member tells a process that asks about the cluster, such as one with an empty data directory."""

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from kvnode.apply.commands import CommandKind, decode_commands
from kvnode.apply.errors import MalformedCommandError
from kvnode.apply.membership import decode_member_attributes
from kvnode.raft.storage import GENESIS_INDEX
from kvnode.raft.types import EntryKind
from kvnode.server.core.replica import Replica

__all__ = ["describe_cluster"]

#: How much of the unapplied log is searched.  Anybody who reaches the peer port can ask, so it must be cheap.
_SEARCHED_BYTES: Final = 256 << 10


def describe_cluster(cluster_id: int, replica: Replica) -> bytes:
    """Return the membership as JSON, and which of its members have ever run.

    A member has run if it has published its client URLs.  If it crashed before that, a leader may still know
    that it has log entries.
    """
    membership = replica.applier.membership
    node = replica.node
    started: set[int] = {record.id for record in membership.members.values() if record.client_urls}
    started.add(node.member_id)
    for peer, progress in node.status().progress.items():
        if progress.match_index > GENESIS_INDEX:
            started.add(peer)
    if not started.issuperset(membership.members):
        started.update(_unapplied_publishers(replica))
    return json.dumps(
        {
            "cluster_id": membership.cluster_id or cluster_id,
            "applied": replica.applied_index,
            "version": str(replica.applier.cluster_version.version),
            "leader": node.leader_id,
            "members": [record._asdict() for record in membership.sorted()],
            "removed": sorted(membership.removed),
            "started": sorted(started),
        }
    ).encode()


def _unapplied_publishers(replica: Replica) -> Iterator[int]:
    """Yield the members whose client URLs are only in the log.  After an outage, nothing new is applied."""
    node = replica.node
    first = max(node.applied_index + 1, node.status().first_index)
    if first > node.last_index:
        return
    for entry in node.entries(first, node.last_index, _SEARCHED_BYTES):
        with suppress(MalformedCommandError):
            for kind, _, payload in decode_commands(entry.data if entry.kind is EntryKind.NORMAL else b""):
                if kind == CommandKind.MEMBER_ATTRIBUTES:
                    attributes = decode_member_attributes(payload)
                    if attributes.client_urls:
                        yield attributes.member_id
