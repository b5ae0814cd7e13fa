"""Lists of large values that were written in another order than that of their keys."""

import random
from contextlib import closing
from pathlib import Path

import pytest
from kvnode.api.requests import long_ranges
from kvnode.apply.commands import CommandKind
from kvnode.mvcc.store import Store
from kvnode.pb import rpc_pb2 as pb
from kvnode.read import range_read
from kvnode.storage.leveldb.engine import LevelDbEngine
from kvnode.storage.wal.engine import WalEngine
from kvtest.members.local_member import LocalMember, local_config
from kvtest.members.memory_engine import MemoryEngine
from kvtest.members.served_member import serve
from kvtest.waiting import DEADLINE_S

EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0")
KEYS = 150


async def test_lists_from_disk_and_in_pieces_are_complete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(range_read, "STEP_KEYS", 20)
    monkeypatch.setattr(long_ranges, "FROM_DISK_BYTES", 0)
    monkeypatch.setattr(long_ranges, "sender_in_parts", lambda _: True)  # for the transport that has none
    member = LocalMember(local_config(max_request_bytes=50_000), written := MemoryEngine())
    async with serve(member) as served:
        for number in random.Random(1).sample(range(KEYS), KEYS):
            await served.put(b"k%03d" % number, b"%05d" % number * 1000)
            for _ in range(10):
                member.propose(
                    CommandKind.PUT, pb.PutRequest(key=b"lease").SerializeToString(), lambda _: None
                )
        expected = list((await served.client.kv("KV/Range", EVERYTHING)).kvs)
        with (
            closing(WalEngine(tmp_path / "log", create=True)) as log,
            closing(LevelDbEngine(tmp_path / "state", create=True, log=log)) as engine,
        ):
            engine.load(list(written.iterate()))
            member.applier.engine, member.applier.store = engine, Store(engine)
            assert list((await served.client.kv("KV/Range", EVERYTHING)).kvs) == expected
            call = served.client.stream_method("/etcdserverpb.KV/RangeStream")
            pieces = [
                pb.RangeStreamResponse.FromString(piece).range_response
                async for piece in call(EVERYTHING.SerializeToString(), timeout=DEADLINE_S)
            ]
            assert [pair for piece in pieces for pair in piece.kvs] == expected
