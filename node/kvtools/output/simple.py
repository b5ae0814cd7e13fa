"""Prints exactly the same lines as etcdctl's simple format, because scripts parse them."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from kvnode.pb import kv_pb2, rpc_pb2

from kvtools.output.go_text import duration, quoted, size
from kvtools.output.printer import (
    AnswerView,
    ClusterState,
    EndpointDefrag,
    EndpointHash,
    EndpointHealth,
    EndpointStatus,
    FileHash,
    MemberState,
    Printer,
    RangeView,
    RestoredSnapshot,
    SavedFile,
    SnapshotFileStatus,
    TxnViews,
)
from kvtools.output.simple_keys import SimpleKeys
from kvtools.output.stdout import echo, flush, write_line, write_lines

if TYPE_CHECKING:
    from kvclient._services.watch import WatchBatch

    from kvtools.output.printer import AnyResponse

__all__ = ["SimplePrinter", "member_row", "state_row", "status_row", "unused_percent"]


class SimplePrinter(SimpleKeys, Printer):
    """Prints plain lines, with keys and values unchanged, or in hexadecimal if ``is_hex``."""

    def answer(self, response: "AnyResponse", view: AnswerView) -> None:
        if view.text:
            write_line(view.text)

    def range(self, response: rpc_pb2.RangeResponse, view: RangeView) -> None:
        if view.count_only:
            write_line(str(response.count))
        else:
            self.pairs(response.kvs, values_only=view.values_only)

    def txn(self, response: rpc_pb2.TxnResponse, views: TxnViews) -> None:
        write_line("SUCCESS" if response.succeeded else "FAILURE")
        self.txn_responses(response, views)

    def before_txn_response(self) -> None:
        write_line("")

    def watch(self, batch: "WatchBatch") -> None:
        if batch.is_progress and not batch.response.canceled:
            write_line(f"progress notify: {batch.revision}")
        write_lines(map(self._event_lines, batch.events))

    def lease_granted(self, response: rpc_pb2.LeaseGrantResponse) -> None:
        write_line(f"lease {response.ID:016x} granted with TTL({response.TTL}s)")

    def lease_renewed(self, response: rpc_pb2.LeaseKeepAliveResponse) -> None:
        write_line(f"lease {response.ID:016x} keepalived with TTL({response.TTL})")

    def lease_time_to_live(self, response: rpc_pb2.LeaseTimeToLiveResponse, *, with_keys: bool) -> None:
        if response.TTL == -1 and response.grantedTTL == 0:
            write_line(f"lease {response.ID:016x} already expired")
            return
        line = (
            f"lease {response.ID:016x} granted with TTL({response.grantedTTL}s), remaining({response.TTL}s)"
        )
        if with_keys:
            keys = " ".join(key.decode("utf-8", "surrogateescape") for key in response.keys)
            line += f", attached keys([{keys}])"
        write_line(line)

    def leases(self, response: rpc_pb2.LeaseLeasesResponse) -> None:
        write_line(f"found {len(response.leases)} leases")
        for lease in response.leases:
            write_line(f"{lease.ID:016x}")

    def members(self, response: rpc_pb2.MemberListResponse) -> None:
        for member in response.members:
            write_line(", ".join(member_row(member)))

    def member_added(self, name: str, response: rpc_pb2.MemberAddResponse) -> None:
        added = response.member
        role = " as reader" if added.isReader else " as learner" if added.isLearner else ""
        cluster_id = response.header.cluster_id
        write_line(f"Member {added.ID:>16x} added{role} to cluster {cluster_id:>16x}")
        initial_cluster = []
        for member in response.members:
            if member.isReader and member.ID != added.ID:
                continue  # readers (non-voting members) come and go; joining needs only the voters
            member_name = name if member.ID == added.ID else member.name
            initial_cluster += [f"{member_name}={url}" for url in member.peerURLs]
        initial_cluster.sort()
        write_line("")
        write_line(f"ETCD_NAME={_setting(name)}")
        write_line(f"ETCD_INITIAL_CLUSTER={_setting(','.join(initial_cluster))}")
        write_line(f"ETCD_INITIAL_ADVERTISE_PEER_URLS={_setting(','.join(response.member.peerURLs))}")
        write_line('ETCD_INITIAL_CLUSTER_STATE="existing"')

    def cluster(self, state: ClusterState) -> None:
        write_line(state.summary)
        for member in state.members:
            row = state_row(member)
            # `state_row` fills in a missing name or endpoint, and may append "(learner)" to the role.
            # Scripts parse these three columns, so print the raw values instead.
            if not member.is_reader:
                row[:3] = member.name, member.role, member.endpoint
            write_line(", ".join(row))

    def endpoint_status(self, reports: Sequence[EndpointStatus]) -> None:
        for report in reports:
            write_line(", ".join(status_row(report)))

    def endpoint_health(self, reports: Sequence[EndpointHealth]) -> None:
        for report in reports:
            if report.is_healthy:
                took = duration(report.took_s)
                write_line(f"{report.endpoint} is healthy: successfully committed proposal: took = {took}")
            else:
                flush()
                text = f"{report.endpoint} is unhealthy: failed to commit proposal: {report.error}"
                echo(text, err=True)

    def endpoint_hashes(self, reports: Sequence[EndpointHash]) -> None:
        for report in reports:
            write_line(f"{report.endpoint}, {report.response.hash}, {report.response.hash_revision}")

    def defragmented(self, reports: Sequence[EndpointDefrag]) -> None:
        for report in reports:
            if not report.error:
                took = duration(report.took_s)
                write_line(f"Finished defragmenting etcd member[{report.endpoint}]. took {took}")

    def alarms(self, response: rpc_pb2.AlarmResponse) -> None:
        for alarm in response.alarms:
            write_line(f"memberID:{alarm.memberID} alarm:{rpc_pb2.AlarmType.Name(alarm.alarm)} ")

    def leader_moved(self, from_id: int, to_id: int, response: rpc_pb2.MoveLeaderResponse) -> None:
        write_line(f"Leadership transferred from {from_id:x} to {to_id:x}")

    def file_hash(self, result: FileHash) -> None:
        write_line(f"{result.hash}, {result.hash_revision}, {result.compact_revision}")

    def snapshot_saved(self, saved: SavedFile) -> None:
        write_line(f"Snapshot saved at {saved.path}")
        write_line(f"Server version {saved.server_version}")

    def snapshot_status(self, status: SnapshotFileStatus) -> None:
        write_line(
            f"{status.hash:x}, {status.revision}, {status.total_keys}, "
            f"{size(status.size_bytes)}, {status.version}"
        )

    def snapshot_restored(self, restored: RestoredSnapshot) -> None:
        write_line(
            f"Restored revision {restored.revision} into {restored.data_dir} "
            f"as member {restored.member_id:x} ({restored.name}) "
            f"of cluster {restored.cluster_id:x}"
        )

    # -- private ---------------------------------------------------------------

    def _event_lines(self, event: kv_pb2.Event) -> bytes:
        pairs = (event.prev_kv, event.kv) if event.HasField("prev_kv") else (event.kv,)
        return b"\n".join([kv_pb2.Event.EventType.Name(event.type).encode(), *map(self._lines, pairs)])


def member_row(member: rpc_pb2.Member) -> list[str]:
    """Return a member's ID, status, name, peer URLs, client URLs, and whether it is a learner."""
    return [
        f"{member.ID:x}",
        "started" if member.name else "unstarted",
        member.name,
        ",".join(member.peerURLs),
        ",".join(member.clientURLs),
        _bool_text(member.isLearner),
    ]


def state_row(member: MemberState) -> list[str]:
    """Return the columns of ``status``.  A member that has not started has only an ID and peer URLs."""
    role = member.role
    if member.is_learner and role not in ("learner", "reader"):
        role += " (reader)" if member.is_reader else " (learner)"
    return [
        member.name or f"{member.id:x}",
        role,
        member.endpoint or f"peer {' '.join(member.peer_urls)}",
        member.version,
        size(member.size_bytes) if member.size_bytes else "",
        str(member.raft_index or ""),
        ", ".join(member.errors),
    ]


def status_row(report: EndpointStatus) -> list[str]:
    """Return the sixteen columns of ``endpoint status``, in etcdctl's order."""
    status = report.response
    return [
        report.endpoint,
        f"{status.header.member_id:x}",
        status.version,
        status.storageVersion,
        size(status.dbSize),
        size(status.dbSizeInUse),
        f"{unused_percent(status)}%",
        size(status.dbSizeQuota),
        _bool_text(status.leader == status.header.member_id),
        _bool_text(status.isLearner),
        str(status.raftTerm),
        str(status.raftIndex),
        str(status.raftAppliedIndex),
        ", ".join(status.errors),
        status.downgradeInfo.targetVersion,
        _bool_text(status.downgradeInfo.enabled),
    ]


def unused_percent(status: rpc_pb2.StatusResponse) -> int:
    """Return the unused share of the database file, in percent."""
    if status.dbSize <= 0:
        return 0
    return 100 - status.dbSizeInUse * 100 // status.dbSize


def _bool_text(value: bool) -> str:
    return "true" if value else "false"


def _setting(value: str) -> str:
    """Quote like etcdctl, and also keep a shell from running what a member has put into its name."""
    return quoted(value).replace("$", "\\$").replace("`", "\\`")
