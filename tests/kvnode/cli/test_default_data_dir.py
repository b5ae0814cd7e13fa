"""Without --data-dir, a member finds what `etcdutl snapshot restore` has made."""

from pathlib import Path

import pytest
from kvnode.cli.data_dir import data_dir_of, with_default_data_dir
from kvnode.cli.flags import FlagError, read_command_line

RESTORED, OURS, ETCDS = (
    "m.etcd/member/snap/kvnode/identity.json",
    "m.kvnode/identity.json",
    "m.etcd/member/snap/db",
)


def chosen(files, *flags, is_called_etcd=False):
    for file in map(Path, files):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    line = read_command_line(["--name=m", *flags], {})
    return str(data_dir_of(with_default_data_dir(line, is_called_etcd=is_called_etcd)))


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("is_called_etcd", [False, True])
@pytest.mark.parametrize(
    ("files", "expected"),
    [([RESTORED], "m.etcd"), ([ETCDS], "m.etcd"), ([OURS], "m.kvnode"), ([OURS, ETCDS], "m.kvnode")],
)
def test_the_directory_with_data_is_taken(files, expected, is_called_etcd):
    assert chosen(files, is_called_etcd=is_called_etcd) == expected


def test_a_new_member_is_named_after_its_program():
    assert (chosen([]), chosen([], is_called_etcd=True)) == ("m.kvnode", "m.etcd")


def test_a_restore_beside_a_members_data_needs_a_choice():
    with pytest.raises(FlagError, match="name the right directory"):
        chosen([RESTORED, OURS])
    assert chosen([], "--data-dir=m.kvnode") == "m.kvnode"
