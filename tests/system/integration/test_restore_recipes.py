"""Restores as people do them. ``kvtest.setups`` compares many more with etcd, where that is installed."""

from collections.abc import Callable
from pathlib import Path

from kvtest.commands import call_kvctl
from kvtest.processes import ClusterProcesses
from kvtest.released.checkouts import RELEASES
from kvtest.released.data import contents, extract


def restore(directory: Path, *options: str) -> int:
    return call_kvctl([], "snapshot", "restore", str(directory / "snapshot"), *options).code


def test_only_a_restored_cluster_of_one_takes_any_name(
    cluster: Callable[..., ClusterProcesses], tmp_path: Path
) -> None:
    expected = extract(RELEASES[-1], tmp_path)
    member = cluster(1, is_started=False, wal_dir=str(tmp_path / "wal"))[0]
    two = "default=http://localhost:2380,other=http://localhost:2381"
    assert restore(tmp_path, f"--data-dir={member.data_dir}", f"--initial-cluster={two}") == 0
    member.start()
    assert member.wait_exit() == 11

    member.wipe()  # its log has moved to the wal dir, where no restore overwrites it
    assert restore(tmp_path, f"--data-dir={member.data_dir}", f"--wal-dir={tmp_path / 'wal'}") == 1
    member.flags["wal-dir"] = str(member.data_dir / "wal")
    assert restore(tmp_path, f"--data-dir={member.data_dir}", f"--wal-dir={member.data_dir / 'wal'}") == 0
    member.restart()
    assert contents(member) == expected
    assert "kvctl member update" in member.log_text
