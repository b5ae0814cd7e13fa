"""What an administrator tries on a full disk."""

import os
import shutil
import subprocess

import grpc
import pytest
from kvtest.commands import call_kvctl
from kvtest.processes import MemberProcess
from kvtest.released.data import connect
from kvtest.waiting import wait_until

pytestmark = pytest.mark.outside


@pytest.fixture
def member(tmp_path):
    made = MemberProcess("m", tmp_path)
    made.data_dir.mkdir()
    if subprocess.call(["mount", "-t", "tmpfs", "-o", "size=300m", "none", made.data_dir]):
        pytest.skip("needs the right to mount")
    yield made
    made.kill()
    print(made.log_tail)
    subprocess.check_call(["umount", made.data_dir])


def test_no_maintenance_ends_the_member(member, tmp_path):
    member.restart()
    with connect(member) as call:
        for batch in range(120):
            pairs = [{"key": b"%d/%d" % (batch, number), "value": os.urandom(390)} for number in range(100)]
            call("KV/Txn", success=[{"request_put": pair} for pair in pairs])
        filler = member.data_dir / "filler"
        with filler.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(filler).free - (2 << 20))
        wait_until(lambda: call("Maintenance/Alarm").alarms)

        with pytest.raises(grpc.RpcError, match=r"a defragmentation needs \d+ MiB of free space"):
            call("Maintenance/Defragment")
        revision = call("KV/DeleteRange", key=b"1", range_end=b"2").header.revision
        call("KV/Compact", revision=revision, physical=True)
        for command in (
            ("snapshot", "save", str(tmp_path / "snapshot")),
            ("endpoint", "hashkv"),
            ("alarm", "disarm"),
        ):
            assert call_kvctl([member.client_url], *command).code == 0
        for _ in range(5):
            with pytest.raises(grpc.RpcError, match="database space exceeded"):
                call("KV/Put", key=b"large", value=bytes(1 << 20))

        filler.unlink()
        call("Maintenance/Defragment")
        wait_until(lambda: not call("Maintenance/Alarm").alarms)
        call("KV/Put", key=b"large", value=bytes(1 << 20))
        assert call("KV/Range", key=b"0", range_end=b":", count_only=True).count == 8900
