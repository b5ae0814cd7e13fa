"""Messages from somebody who can reach the peer port and claims to be a member."""

import asyncio
import json

from kvclient.aio import Client
from kvnode.raft.messages import AppendEntriesResponse, Heartbeat, InstallSnapshot, Message, RequestVote
from kvnode.raft.types import ConfState, MemberId, SnapshotMetadata
from kvnode.transport.codec import encode_message
from kvnode.transport.frames import FrameType, frame
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S

MAX = (1 << 64) - 1


async def lie(member: MemberProcess, cluster_id: int, message: Message) -> None:
    """Connect as the sender of ``message``, send it, and wait until the member has read it."""
    host, port = member.peer_url.removeprefix("http://").split(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    hello = {
        "purpose": "raft",
        "process_id": 1,
        "election_timeout_ms": 1000,
        "cluster_id": cluster_id,
        "from_id": message.from_id,
        "to_id": message.to_id,
        "peer_urls": [],
        "version": 2,
    }
    writer.write(frame(FrameType.HELLO, json.dumps(hello).encode()))
    await reader.readexactly(1)
    writer.write(frame(FrameType.MESSAGE, encode_message(message)))
    writer.write(frame(FrameType.HELLO, b""))  # ends the connection
    try:
        await reader.read()
    except (ConnectionResetError, BrokenPipeError):
        pass
    writer.close()


async def test_a_lying_peer_stops_no_member_and_prevents_no_election(
    trio: ClusterProcesses, client: Client
) -> None:
    leader = trio.leader()
    ids = {member: MemberId(member.status().header.member_id) for member in trio}
    status = leader.status()
    term, cluster_id = status.raftTerm, status.header.cluster_id
    snapshot = SnapshotMetadata(MAX, term, ConfState(tuple(sorted(ids.values()))))
    for member in trio:
        liar = next(ids[other] for other in trio if other not in (member, leader))
        own = ids[member]
        for message in (
            AppendEntriesResponse(liar, own, term, MAX, False, 0, 0),
            AppendEntriesResponse(liar, own, term, MAX, True, MAX, 0),
            Heartbeat(liar, own, term, MAX, b""),
            InstallSnapshot(liar, own, term, snapshot),
            RequestVote(liar, own, MAX, MAX, MAX, False, True),
        ):
            await lie(member, cluster_id, message)
    await client.put("k", "v")
    trio.leader().kill()
    # Not ``client``: it may not have noticed yet that its connection is gone, and doesn't repeat a write.
    async with Client(
        [each.client_url for each in trio if each.is_running], timeout_s=DEADLINE_S
    ) as of_others:
        await of_others.put("k", "w")
    assert sum(member.is_running for member in trio) == 2
    assert max(member.status().raftTerm for member in trio if member.is_running) < term + 100
