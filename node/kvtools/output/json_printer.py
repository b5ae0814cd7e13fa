"""Prints one JSON document per result.

Field names and nesting are etcdctl's, which differ from command to command.
"""

import base64
from collections.abc import Sequence

from google.protobuf.message import Message
from kvclient._services.watch import WatchBatch
from kvnode.pb import rpc_pb2

from kvtools.output.go_text import duration
from kvtools.output.gojson import Json, message_fields, messages, write_json
from kvtools.output.message_printer import MessagePrinter
from kvtools.output.printer import (
    ClusterState,
    EndpointDefrag,
    EndpointHash,
    EndpointHealth,
    EndpointStatus,
    FileHash,
    RestoredSnapshot,
    SavedFile,
    SnapshotFileStatus,
)
from kvtools.output.stdout import write_line

__all__ = ["JsonPrinter"]


class JsonPrinter(MessagePrinter):
    """Prints results as JSON, one per line."""

    def __init__(self, *, is_hex: bool = False) -> None:
        self._is_hex = is_hex

    def message(self, message: Message) -> None:
        write_json(message_fields(message))

    def watch(self, batch: WatchBatch) -> None:
        if batch.is_progress and not batch.response.canceled:
            # Not JSON, but etcdctl prints this line in every format.
            write_line(f"progress notify: {batch.revision}")
        response = batch.response
        write_json(
            {
                "Header": message_fields(response.header),
                "Events": messages(response.events) if response.events else None,
                "CompactRevision": response.compact_revision,
                "Canceled": response.canceled,
                "Created": response.created,
            }
        )

    def lease_granted(self, response: rpc_pb2.LeaseGrantResponse) -> None:
        write_json(
            {
                **message_fields(response.header),
                "ID": response.ID,
                "TTL": response.TTL,
                "Error": response.error,
            }
        )

    def lease_renewed(self, response: rpc_pb2.LeaseKeepAliveResponse) -> None:
        write_json({**message_fields(response.header), "ID": response.ID, "TTL": response.TTL})

    def lease_time_to_live(self, response: rpc_pb2.LeaseTimeToLiveResponse, *, with_keys: bool) -> None:
        keys = [base64.b64encode(key).decode() for key in response.keys]
        write_json(
            {
                **message_fields(response.header),
                "id": response.ID,
                "ttl": response.TTL,
                "granted-ttl": response.grantedTTL,
                "keys": keys or None,
            }
        )

    def leases(self, response: rpc_pb2.LeaseLeasesResponse) -> None:
        write_json(
            {
                **message_fields(response.header),
                "leases": [{"id": lease.ID} for lease in response.leases],
            }
        )

    def members(self, response: rpc_pb2.MemberListResponse) -> None:
        # As in etcdctl 3.6, --hex changes no other JSON document.
        if not self._is_hex:
            self.message(response)
            return
        header = response.header
        write_json(
            {
                "header": {
                    "cluster_id": f"{header.cluster_id:x}",
                    "member_id": f"{header.member_id:x}",
                    "raft_term": header.raft_term,
                },
                "members": [
                    {
                        "ID": f"{member.ID:x}",
                        "name": member.name,
                        "peerURLs": list(member.peerURLs) or None,
                        "clientURLs": list(member.clientURLs) or None,
                    }
                    for member in response.members
                ],
            }
        )

    def cluster(self, state: ClusterState) -> None:
        members: list[Json] = [
            {
                "name": member.name,
                "role": member.role,
                "endpoint": member.endpoint,
                "version": member.version,
                "dbSize": member.size_bytes,
                "raftIndex": member.raft_index,
                "errors": list(member.errors),
                "id": f"{member.id:x}",
                "peerURLs": list(member.peer_urls),
                "isLearner": member.is_learner,
                "isReader": member.is_reader,
                "kvclusterVersion": member.kvcluster_version,
            }
            for member in state.members
        ]
        fields: Json = {"summary": state.summary, "members": members}
        if (history := state.history) is not None:
            fields["history"] = {
                "id": f"{history.id:016x}",
                "parentId": f"{history.parent_id:016x}" if history.parent_id else "",
                "branchRevision": history.branch_revision,
            }
        write_json(fields)

    def endpoint_status(self, reports: Sequence[EndpointStatus]) -> None:
        write_json(
            [{"Endpoint": report.endpoint, "Status": message_fields(report.response)} for report in reports]
        )

    def endpoint_health(self, reports: Sequence[EndpointHealth]) -> None:
        documents = []
        for report in reports:
            document: Json = {
                "endpoint": report.endpoint,
                "health": report.is_healthy,
                "took": duration(report.took_s),
            }
            if report.error:
                document["error"] = report.error
            documents.append(document)
        write_json(documents)

    def endpoint_hashes(self, reports: Sequence[EndpointHash]) -> None:
        write_json(
            [{"Endpoint": report.endpoint, "HashKV": message_fields(report.response)} for report in reports]
        )

    def defragmented(self, reports: Sequence[EndpointDefrag]) -> None:
        write_json(
            [
                {"endpoint": report.endpoint, "took": duration(report.took_s), "error": report.error}
                for report in reports
            ]
        )

    def file_hash(self, result: FileHash) -> None:
        write_json(
            {
                "hash": result.hash,
                "hashRevision": result.hash_revision,
                "compactRevision": result.compact_revision,
            }
        )

    def snapshot_saved(self, saved: SavedFile) -> None:
        write_json(
            {
                "path": str(saved.path),
                "size": saved.size_bytes,
                "sha256": saved.sha256,
                "version": saved.server_version,
                "endpoint": saved.endpoint,
            }
        )

    def snapshot_status(self, status: SnapshotFileStatus) -> None:
        write_json(
            {
                "hash": status.hash,
                "revision": status.revision,
                "totalKey": status.total_keys,
                "totalSize": status.size_bytes,
                "version": status.version,
                "compactRevision": status.compact_revision,
                "clusterID": status.cluster_id,
                "memberID": status.member_id,
            }
        )

    def snapshot_restored(self, restored: RestoredSnapshot) -> None:
        write_json(
            {
                "dataDir": str(restored.data_dir),
                "name": restored.name,
                "clusterID": restored.cluster_id,
                "memberID": restored.member_id,
                "revision": restored.revision,
            }
        )
