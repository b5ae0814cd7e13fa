"""The commands that the guide and a member print move the data, exactly as they are written."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from kvtest.documents import blocks
from kvtest.etcd_versions import Etcd, etcdctl
from kvtest.processes import MemberProcess
from kvtest.waiting import DEADLINE_S

pytestmark = [pytest.mark.outside, pytest.mark.slow]

Start = Callable[[MemberProcess], MemberProcess]


def shell(text: str, etcd: MemberProcess, folder: Path) -> str:
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{Path(etcd.command[0]).parent}:{os.environ['PATH']}",
        "ETCDCTL_DIAL_TIMEOUT": "60s",
        "ETCDCTL_COMMAND_TIMEOUT": "60s",
    }
    text = text.replace("http://127.0.0.1:2379", etcd.client_url)
    command = ["bash", "-euc", text]
    return subprocess.check_output(command, cwd=folder, env=os.environ | environment, text=True)


def test_the_guide_moves_data_there_and_back(start: Start, tmp_path: Path) -> None:
    """The guide leaves stopping and starting the servers to the reader."""
    save, restore, compare, save_again, restore_again, *_ = (
        block.text for block in blocks("sh") if block.document == "docs/guides/migrate.md"
    )
    etcd = start(Etcd().member("m1", tmp_path))
    etcdctl(etcd, "put", "key", "value")
    expected = etcd.hash_kv().hash
    assert str(expected) in shell(save, etcd, tmp_path)

    def replace(old: MemberProcess, text: str, new: MemberProcess) -> MemberProcess:
        old.kill()
        shell(text.replace("http://10.0.0.1:2380", etcd.peer_url), etcd, tmp_path)
        [data_dir] = re.findall(r"--data-dir (\S+)", text)
        new.flags = new.flags | etcd.flags | {"data-dir": str(tmp_path / data_dir)}
        new.client_url, new.metrics_port = etcd.client_url, etcd.metrics_port
        return start(new)

    ours = replace(etcd, restore, MemberProcess("ours", tmp_path))
    assert str(expected) in shell(compare, etcd, tmp_path)
    shell(save_again, etcd, tmp_path)
    assert replace(ours, restore_again, Etcd().member("again", tmp_path)).hash_kv().hash == expected


def test_a_member_on_etcds_directory_prints_commands_and_changes_nothing(
    start: Start, tmp_path: Path
) -> None:
    folder = tmp_path / "with space"
    folder.mkdir()
    etcd = start(Etcd().member("m1", folder))
    etcdctl(etcd, "put", "key", "value")
    ours = MemberProcess("ours", tmp_path)
    ours.flags, ours.client_url, ours.metrics_port = dict(etcd.flags), etcd.client_url, etcd.metrics_port

    command = [sys.executable, "-m", "kvnode", "--auto-tls", *(f"--{k}={v}" for k, v in ours.flags.items())]
    changed_ns = etcd.data_dir.stat().st_mtime_ns
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 11
    assert (os.listdir(etcd.data_dir), etcd.data_dir.stat().st_mtime_ns) == (["member"], changed_ns)

    shell("\n".join(re.findall(r"^    (.*)", done.stderr, re.M)), etcd, tmp_path)
    etcd.kill()
    [flag] = shlex.split(re.findall(r"^Then start kvnode with (.*)\.$", done.stderr, re.M)[0])
    ours.flags["data-dir"] = flag.removeprefix("--data-dir=")
    assert etcdctl(start(ours), "get", "key") == "key\nvalue\n"
