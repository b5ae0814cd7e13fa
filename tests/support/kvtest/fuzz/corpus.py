"""Makes the initial inputs of the binary formats: ``python -m kvtest.fuzz.corpus``.

It keeps everything after the first comment in a file, because fuzzing found it or somebody wrote it by hand.
"""

import asyncio
from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory

import grpc.aio
from hpack import Encoder
from kvnode.pb import rpc_pb2 as rpc
from kvnode.raft import messages
from kvnode.raft.storage import genesis
from kvnode.raft.types import ConfChange, ConfChangeKind, Entry, EntryKind, HardState, MemberId
from kvnode.rpc.http2 import frames as h2
from kvnode.rpc.http2.connection import Connection
from kvnode.storage.log_store import LogStore
from kvnode.storage.wal.engine import WalEngine
from kvnode.transport.codec import encode_message
from kvnode.transport.frames import RESPONSE_HEAD, FrameType, frame, request_frame
from kvnode.transport.handshake import Hello, Purpose, RefusedError, RefusedReason
from kvtest.fuzz.engine import CORPUS
from kvtest.fuzz.files import SEGMENT_BYTES, snapshot_of
from kvtest.fuzz.formats import LOG_START, record
from kvtest.fuzz.peers import CLUSTER_ID, MEMBER_ID, WELCOME
from kvtest.http2_wire import ECHO, LATER, SERIES, STREAM, grpc_head, wire_server
from kvtest.members.memory_engine import MemoryEngine
from kvtest.members.state_machine import StateMachine


async def http2() -> list[bytes]:
    """What gRPC's own client sends."""
    return [
        await _recorded(ECHO, [b"request"]),
        await _recorded(LATER, [b"x" * 300], metadata=[("token", "secret")], timeout=9),
        await _recorded(STREAM, [b"one", b"", b"three"]),
        await _recorded(SERIES, [b"one", b"two"], compression=grpc.Compression.Gzip),
        await _recorded("/test.Wire/Unknown", [b""]),
    ]


def header_blocks() -> list[bytes]:
    """The headers of a few calls on one connection, with and without Huffman coding."""
    encoder = Encoder()
    blocks = []
    for number in range(6):
        encoder.header_table_size = 4096 if number < 4 else 100
        blocks.append(encoder.encode(grpc_head(ECHO, ("x", "y" * 40 * number)), huffman=number % 2 == 1))
    return [b"".join(len(block).to_bytes(2, "big") + block for block in blocks)]


async def _recorded(path: str, requests: list[bytes], **options: object) -> bytes:
    """Return what a client sends during one call, without the preface."""
    sent = bytearray()

    class Recorder(Connection):
        def data_received(self, data: bytes) -> None:
            sent.extend(data)
            super().data_received(data)

    async with wire_server() as server:
        listener = await asyncio.get_running_loop().create_server(lambda: Recorder(server), "127.0.0.1", 0)  # type: ignore[arg-type,return-value]
        port = listener.sockets[0].getsockname()[1]
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            call = channel.stream_stream(path)(iter(requests), **options)  # type: ignore[arg-type]
            try:
                _ = [answer async for answer in call]
            except grpc.RpcError:
                pass
        listener.close()
    return bytes(sent).removeprefix(h2.PREFACE)


def peer_frames() -> list[bytes]:
    """Calls from one member to another."""

    def hello(purpose: Purpose) -> bytes:
        fields = Hello(
            purpose=purpose,
            cluster_id=CLUSTER_ID,
            from_id=1,
            to_id=MEMBER_ID,
            peer_urls=("http://a:2380",),
            process_id=7,
            election_timeout_ms=1000,
        )
        return frame(FrameType.HELLO, fields.encode())

    one, two = MemberId(1), MemberId(MEMBER_ID)
    entries = tuple(Entry(3, 5 + number, EntryKind.NORMAL, b"data" * number) for number in range(3))
    snapshot = messages.InstallSnapshot(one, two, 3, genesis([one, two]))
    raft = [
        messages.AppendEntries(one, two, 3, 4, 3, 4, entries, False),
        messages.AppendEntriesResponse(one, two, 3, 4, False, 0, 0),
        messages.Heartbeat(one, two, 3, 4, b"read"),
        messages.HeartbeatResponse(one, two, 3, b"read", False),
        messages.RequestVote(one, two, 3, 4, 3, True, False),
        messages.RequestVoteResponse(one, two, 3, True, False),
        messages.TimeoutNow(one, two, 3),
        messages.Propose(one, two, 3, (b"a", b"bc")),
        messages.ProposeConfChange(one, two, 3, ConfChange(ConfChangeKind.ADD_LEARNER, MemberId(3), b"x")),
        messages.ReadIndexRequest(one, two, 3, b"read"),
        messages.ReadIndexResponse(one, two, 3, 4, b"read"),
        messages.TransferLeader(one, two, 3, one),
    ]
    calls = request_frame(1, "ping", b"") + request_frame(2, "version", b"{}")
    return [
        hello(Purpose.RAFT) + b"".join(frame(FrameType.MESSAGE, encode_message(message)) for message in raft),
        hello(Purpose.RAFT) + calls,
        hello(Purpose.JOIN) + request_frame(1, "cluster", b"") + calls,
        hello(Purpose.SNAPSHOT)
        + frame(FrameType.SNAPSHOT_BEGIN, encode_message(snapshot))
        + frame(FrameType.SNAPSHOT_CHUNK, b"chunk" * 9) * 3
        + frame(FrameType.SNAPSHOT_END, b""),
    ]


def peer_answers() -> list[bytes]:
    """Answers to the handshake, and to a ping and a call after it."""
    refusals = [RefusedError(reason, "because") for reason in RefusedReason]
    return [
        WELCOME,
        b"".join(frame(FrameType.RESPONSE, RESPONSE_HEAD.pack(number, 0) + b"answer") for number in (1, 2)),
        frame(FrameType.RESPONSE, RESPONSE_HEAD.pack(2, 14) + b"not now"),
        *(frame(FrameType.REFUSED, refusal.encode()) for refusal in refusals),
    ]


def log_file() -> list[bytes]:
    """The records of a short log."""
    with TemporaryDirectory() as scratch:
        engine = WalEngine(Path(scratch, "log"), create=True, segment_bytes=SEGMENT_BYTES)
        _live(LogStore.create(engine, genesis([MemberId(1)]), state_generation="1"))
        engine.close()
        [file] = Path(scratch, "log").glob("*.wal")
        return [file.read_bytes()[LOG_START:].rstrip(b"\0")]


def log_records() -> list[bytes]:
    """The same log in a database."""
    engine = MemoryEngine()
    _live(LogStore.create(engine, genesis([MemberId(1)]), state_generation="1"))
    return [_records(engine)]


def _live(log: LogStore) -> None:
    for index in range(2, 9):
        term = 1 + index // 4
        log.save(HardState(term, MemberId(1), index - 1), [Entry(term, index, EntryKind.NORMAL, b"data")])


def _records(engine: MemoryEngine) -> bytes:
    return b"".join(record(key, value) for key, value in engine.iterate())


def machine() -> StateMachine:
    """A state machine with some data of every kind."""
    machine = StateMachine()
    machine.do(rpc.LeaseGrantRequest(ID=7, TTL=60))
    for number in range(3):
        machine.put(b"key%d" % number, lease=7 * (number % 2))
        machine.put(b"key0", b"value" * number)
    machine.delete(b"key1")
    machine.compact(3)
    machine.do(rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=1, alarm=rpc.NOSPACE))
    machine.do(rpc.AuthRoleAddRequest(name="root"))
    machine.do(rpc.AuthUserAddRequest(name="root", hashedPassword="eA=="))
    machine.do(rpc.AuthUserGrantRoleRequest(user="root", role="root"))
    return machine


def write(name: str, inputs: Iterable[bytes]) -> None:
    """Replace the generated inputs in a file."""
    file = CORPUS / f"{name}.txt"
    lines = file.read_text().splitlines(keepends=True) if file.exists() else []
    kept = next((number for number, line in enumerate(lines) if line.startswith("#")), len(lines))
    file.write_text("".join([*(f"{data!r}\n" for data in inputs), *lines[kept:]]))


if __name__ == "__main__":
    write("http2", asyncio.run(http2()))
    write("header-blocks", header_blocks())
    write("peer-frames", peer_frames())
    write("peer-answers", peer_answers())
    write("log-file", log_file())
    write("log-records", log_records())
    write("state-records", [_records(machine().engine)])
    write("snapshot", [snapshot_of(machine()), snapshot_of(StateMachine())])
