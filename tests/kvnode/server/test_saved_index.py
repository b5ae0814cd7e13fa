"""The job that saves the index of keys."""

import asyncio
import threading

import pytest
from kvnode.server.member import Member
from kvnode.server.upkeep import saved_index
from kvnode.storage.directory.layout import HOME
from kvnode.storage.index_file import IndexFileWriter
from kvtest.members.local_member import local_config
from kvtest.members.silence import Silence
from kvtest.waiting import DEADLINE_S, until


async def test_a_stop_while_the_file_is_created_leaves_none(tmp_path, monkeypatch):
    def create_slowly(*arguments):
        writer = IndexFileWriter(*arguments)
        may_return.wait(DEADLINE_S)
        return writer

    may_return = threading.Event()
    monkeypatch.setattr(saved_index, "IndexFileWriter", create_slowly)
    member = await Member.start(local_config(data_dir=tmp_path, disk_reserve_bytes=0), Silence())
    try:
        saving = asyncio.create_task(member._saved_index._save())
        await until((file := tmp_path / HOME / "state-1/index.tmp").exists)
        saving.cancel()
        may_return.set()
        with pytest.raises(asyncio.CancelledError):
            await saving
        assert not file.exists()
    finally:
        await member.stop()
