"""Lets the tests of one process share clusters, because emptying one is much faster than starting one."""

import re
from collections.abc import Iterator
from typing import Final

from kvtools.local import LocalCluster, Member
from kvtools.local.member import NO_ANSWER

__all__ = ["Pool", "new_cluster"]

# Without fsync, only a crash of the machine loses data; a killed member doesn't.
_FLAGS: Final = {"unsafe-no-fsync": "true", "bcrypt-cost": "4"}
_CALLED_METHOD: Final = re.compile(
    r'grpc_server_started_total\{grpc_method="(\w+)",grpc_service="\S+?(\w+)".* [1-9]'
)
#: Services and methods that change only keys and leases.  After any other call, the cluster is replaced.
_HARMLESS_CALLS: Final = {
    "KV",
    "Watch",
    "Lease",
    "Lock",
    "Election",
    "Health",
    "History",
    "MemberList",
    "Status",
}
_ALL_KEYS: Final = {"key": "AA==", "range_end": "AA=="}
#: Revoking more leases than this takes longer than starting a new cluster.
_MAX_LEASES: Final = 300


class Pool:
    """Keeps one cluster of each size."""

    def __init__(self) -> None:
        self._clusters: dict[int, tuple[LocalCluster, object]] = {}
        #: The clusters whose addresses must stay, with their members' flags.
        self._kept: dict[LocalCluster, list[dict[str, str]]] = {}

    def lend(self, size: int) -> Iterator[LocalCluster]:
        """Yield an empty cluster for one test."""
        cluster = self.take(size)
        yield cluster
        cluster.close_clients()

    def take(self, size: int) -> LocalCluster:
        """Return an empty cluster."""
        cluster, setup = self._clusters.get(size, (None, None))
        if cluster is None or _setup_of(cluster) != setup or not _try_to_empty(cluster):
            if cluster is None or not self._try_to_start_afresh(cluster):
                if cluster is not None:
                    cluster.close()
                cluster = new_cluster(size).__enter__()
            self._clusters[size] = cluster, _setup_of(cluster)
        return cluster

    def keep_addresses(self, cluster: LocalCluster) -> None:
        """Never move this cluster to other ports, because a program's client outlives the test."""
        self._kept.setdefault(cluster, [dict(member.flags) for member in cluster])

    def close(self) -> None:
        for cluster, _ in self._clusters.values():
            cluster.close()

    def _try_to_start_afresh(self, cluster: LocalCluster) -> bool:
        if cluster not in self._kept or not cluster.directory.exists():  # A test may have closed it.
            return False
        cluster.stop()
        for member, flags in zip(cluster, self._kept[cluster], strict=True):
            member.wipe()
            member.flags = dict(flags)
        cluster.start()
        return True


def new_cluster(size: int) -> LocalCluster:
    return LocalCluster(size, flags=_FLAGS)


def _setup_of(cluster: LocalCluster) -> object:
    """Return a value that changes if a test kills, restarts, freezes or reconfigures a member."""
    return [(member.process, member.is_running, member.is_paused, dict(member.flags)) for member in cluster]


def _try_to_empty(cluster: LocalCluster) -> bool:
    """Delete all keys, leases and history.  Return False if the cluster would still differ from a new one."""
    first = cluster[0]
    try:
        if not all(map(_got_only_harmless_calls, cluster)):
            return False
        # Delete the keys before listing the leases.  The delete goes through the Raft log, so when it
        # returns, this member has applied all earlier lease grants and its list is complete.
        revision = first.post("/v3/kv/deleterange", _ALL_KEYS)["header"]["revision"]
        leases = first.post("/v3/lease/leases", {}).get("leases", ())
        if len(leases) > _MAX_LEASES:
            return False
        for lease in leases:
            first.post("/v3/lease/revoke", lease)
        _compact_history(first, int(revision))
    except (RuntimeError, *NO_ANSWER):
        return False
    # The probe fails after an alarm.  Its linearizable read also makes each member catch up.
    return all(member.passes("/health") for member in cluster)


def _compact_history(member: Member, revision: int) -> None:
    if revision > 1:
        try:
            member.post("/v3/kv/compaction", {"revision": revision})
        except RuntimeError as error:
            if "mvcc: required revision has been compacted" not in str(error):  # etcd's protocol
                raise


def _got_only_harmless_calls(member: Member) -> bool:
    calls = _CALLED_METHOD.findall(member.http_get("/metrics")[1])
    return all(_HARMLESS_CALLS.intersection(names) for names in calls)
