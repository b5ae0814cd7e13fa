"""The count of skipped commands outlives the process."""

import pytest
from kvnode.server.jobs import Jobs
from kvnode.server.stats import MemberStats
from kvnode.server.upkeep import skipped_commands
from kvnode.server.upkeep.skipped_commands import SkippedCommands
from kvtest.waiting import until


@pytest.fixture
async def run(monkeypatch):
    """Begin a run of a member whose record has the given path."""
    monkeypatch.setattr(skipped_commands, "CHECK_S", 0.01)
    all_jobs = []

    def begin(path):
        all_jobs.append(Jobs(pytest.fail))
        stats = MemberStats()
        record = SkippedCommands(path, all_jobs[-1], stats)
        record.start()
        return record, stats

    yield begin
    for jobs in all_jobs:
        await jobs.close()


async def test_each_command_counts_once_until_the_file_is_deleted(run, tmp_path):
    path = tmp_path / "record"
    record, stats = run(path)
    record.add(())
    assert (stats.commands_skipped, path.exists()) == (0, False)
    record.add((7, 7))
    record, stats = run(path)
    assert (stats.commands_skipped, stats.last_skip_s) == (2, int(path.stat().st_mtime))
    record.add((7, 7, 9))  # Entry 7 is applied again.
    assert stats.commands_skipped == 3
    for index in (10, 11):
        path.unlink()
        await until(lambda: stats.commands_skipped == 0)
        assert stats.last_skip_s == 0
        record.add((index,))
        assert stats.commands_skipped == 1


@pytest.mark.parametrize("content", [b"", b"[]", b"{}", b"\xff"])
async def test_a_damaged_file_still_counts(run, tmp_path, content):
    (tmp_path / "record").write_bytes(content)
    assert run(tmp_path / "record")[1].commands_skipped == 1


async def test_a_skip_that_cannot_be_written_counts_and_is_saved_with_the_next(run, tmp_path):
    path = tmp_path / "missing/record"
    record, stats = run(path)
    record.add((7,))
    assert stats.commands_skipped == 1
    path.parent.mkdir()
    record.add((8,))
    assert stats.commands_skipped == run(path)[1].commands_skipped == 2
