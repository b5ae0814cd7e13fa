"""A power cut can hit only the loop device that the test has made."""

import fcntl

import pytest
from kvtest.chaos import disks


def test_a_disk_that_is_not_mounted_is_not_shut_down(tmp_path, monkeypatch):
    calls = []
    monkeypatch.setattr(disks, "_run", lambda *_: None)
    monkeypatch.setattr(fcntl, "ioctl", lambda *arguments: calls.append(arguments))
    with pytest.raises(disks.ForeignDiskError):
        disks.Disk(tmp_path / "disk", "ext4", 1).shut_down()
    assert not calls
