"""A long update of ``member/snap/db`` delays compactions only while the member doesn't need them."""

import asyncio
import threading
from contextlib import closing, nullcontext

import pytest
from kvnode.apply.commands import CommandKind
from kvnode.etcd_scripts import feed as db_feed
from kvnode.etcd_scripts.mirror import Mirror
from kvnode.pb.rpc_pb2 import CompactionRequest, PutRequest
from kvnode.server.core.storage_thread import StorageThread
from kvnode.storage.directory.identity import Identity
from kvtest.members.local_member import LocalMember, local_config
from kvtest.waiting import DEADLINE_S


@pytest.mark.parametrize("compacts", [True, False])
@pytest.mark.parametrize("reason", ["quota", "memory", "too long", ""])
async def test_it_gives_way_to_a_needed_compaction(tmp_path, monkeypatch, reason, compacts):
    monkeypatch.setattr(db_feed, "_MAX_HOLD_S", -1 if reason == "too long" else DEADLINE_S)
    monkeypatch.setattr(db_feed, "_SHORT_S", -1)
    monkeypatch.setattr(db_feed, "_SLICE_S", -1)
    member, disk = LocalMember(local_config(quota_backend_bytes=1_000_000)), threading.Event()
    mirror = Mirror(tmp_path / "db", Identity(cluster_id=1, member_id=1))
    mirror.create()
    thread = StorageThread(asyncio.get_running_loop(), "file")
    with closing(thread), closing(db_feed.Feed(mirror, member.state, member.memory.state, thread)) as feed:
        thread.run(lambda: disk.wait(DEADLINE_S))
        update = asyncio.create_task(feed.update())
        await asyncio.sleep(0)
        put = PutRequest(key=b"k", value=bytes(500_000 if reason == "quota" else 1000))
        await member.propose_and_wait(CommandKind.PUT, put.SerializeToString())
        if compacts:
            await member.propose_and_wait(
                CommandKind.COMPACT, CompactionRequest(revision=2).SerializeToString()
            )
        member.memory.state.is_low = reason == "memory"
        disk.set()
        with (
            pytest.raises(db_feed.CompactionNeededError, match=reason)
            if reason and compacts
            else nullcontext()
        ):
            await update
    assert not member.applier.store.compactor.held
