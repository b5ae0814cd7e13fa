"""The files of values take little space, also in a copy that fills their holes."""

import os
import random
import shutil
from contextlib import closing

import pytest
from kvnode.base.steps import finish
from kvnode.pb import rpc_pb2 as rpc
from kvnode.storage.leveldb.info_log import InfoLog
from kvnode.storage.values import space as value_space
from kvnode.storage.values.files import VALUES
from kvtest.members.disk_state import SEGMENT_BYTES, Twins


@pytest.fixture
def twins(tmp_path):
    with closing(Twins(tmp_path)) as made:
        yield made


def churn(twins, size, every):
    """Write 2 MB, of which every nth value stays. Return the size of these."""
    value, count = random.Random(1).randbytes(size), 2_000_000 // size // every
    for number in range(count):
        twins.feed(
            *(rpc.PutRequest(key=key, value=value) for key in [b"%d" % number] + [b"hot"] * (every - 1))
        )
    twins.compact()
    twins.free_space()
    return count * size


def size_and_space(twins):
    """Of the files that the log has left."""
    found = [each for each in map(os.stat, (twins.state / VALUES).iterdir()) if each.st_nlink == 1]
    return sum(each.st_size for each in found), sum(each.st_blocks * 512 for each in found)


@pytest.mark.parametrize(("size", "every"), [(1000, 4), (3000, 10), (20_000, 4)])
def test_dead_bytes_are_bounded(twins, monkeypatch, size, every):
    monkeypatch.setattr(value_space, "SPARE_BYTES", SEGMENT_BYTES)
    live_bytes = churn(twins, size, every)
    size_bytes, space_bytes = size_and_space(twins)
    assert space_bytes < 1.5 * live_bytes + SEGMENT_BYTES
    assert size_bytes <= 2 * space_bytes + 2 * SEGMENT_BYTES
    twins.check()


@pytest.mark.parametrize("size", [500, 3000])
def test_values_of_ordinary_sizes_are_written_once(twins, size):
    churn(twins, size, 10)
    assert sum(file.stat().st_size for file in twins.state.iterdir()) < 2_000_000 * 200 / size


@pytest.mark.parametrize("is_defragmented", [True, False], ids=["defragmented", "disk nearly full"])
@pytest.mark.costly
def test_waste_takes_no_quota_and_goes_when_space_is_needed(twins, monkeypatch, is_defragmented):
    live_bytes = churn(twins, 1000, 4)
    twins.member.state.compact_range()
    assert twins.member.state.approximate_size_bytes() < 1.1 * live_bytes < size_and_space(twins)[1] / 2
    if not is_defragmented:
        usage = shutil.disk_usage(twins.state)._replace(free=400_000)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    twins.free_space(values_only=is_defragmented)
    assert size_and_space(twins)[1] < 150_000
    twins.check()


def test_a_defragmentation_ends_although_each_round_finds_new_files(twins):
    def write_segments():
        for _ in range(3):
            twins.feed(*(rpc.PutRequest(key=b"%d" % n, value=bytes(1000)) for n in range(50)))
        twins.compact()

    write_segments()
    revision, rounds = twins.member.applier.store.current_revision, 0
    while finish(twins.member.state.free_space(values_only=True, last_revision=revision)):
        rounds += 1
        assert rounds < 10
        write_segments()
    assert rounds
    assert all(int(name.partition("-")[2], 16) > revision for name in twins.member.links())
    twins.check()


def test_a_copy_without_holes_takes_no_more_quota_and_gets_them_back(twins, tmp_path):
    churn(twins, 10_000, 6)
    before_bytes, (_, space_bytes) = twins.member.state.approximate_size_bytes(), size_and_space(twins)
    twins.close()
    for file in list((twins.state / VALUES).iterdir()):
        (tmp_path / "copy").write_bytes(file.read_bytes())
        (tmp_path / "copy").replace(file)
    twins.open()
    assert twins.member.state.approximate_size_bytes() <= before_bytes
    twins.free_space()
    assert size_and_space(twins)[1] <= 1.1 * space_bytes
    twins.check()


def test_the_hole_in_leveldbs_info_log_does_not_grow_forever(tmp_path):
    with (tmp_path / "LOG").open("wb", buffering=0) as file, closing(InfoLog(tmp_path)) as info_log:
        file.seek(100 << 20)
        for _ in range(2):
            file.write(b"a line\n" * 200_000)
            info_log.trim()
            assert os.fstat(file.fileno()).st_size == 0
        assert not list(tmp_path.iterdir())
