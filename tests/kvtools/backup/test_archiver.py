"""An archiver's jobs: snapshots on request, proofs, retention, a second archiver, and S3."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from kvclient._services.client import Client
from kvtest.archives import NEVER, QUICK, archiving, back_up_and_restore, caught_up
from kvtest.buckets import BUCKET, mock_bucket, use_dummy_credentials
from kvtest.e2e.s3 import running_s3
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until
from kvtools.backup.archive import Archive
from kvtools.backup.archiver import Archiver, Settings
from kvtools.backup.catalog import Point
from kvtools.backup.restoring import restore_file
from kvtools.backup.retention import Retention
from kvtools.backup.verify import prove
from kvtools.changes.errors import BackupError
from kvtools.stores import Key, StoreOptions, open_store

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def endpoints(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    with ClusterProcesses(tmp_path_factory.mktemp("member")) as cluster:
        yield cluster.endpoints


@pytest.fixture
async def client(endpoints: list[str]) -> AsyncIterator[Client]:
    async with Client(endpoints, timeout_s=DEADLINE_S) as client:
        yield client


@pytest.fixture
def archive(tmp_path: Path) -> Archive:
    return Archive(open_store(str(tmp_path / "archive")))


async def test_a_requested_snapshot_begins_after_the_request(client: Client, archive: Archive) -> None:
    async with archiving(client, archive, Settings(schedule=NEVER)) as archiver:
        for _ in range(2):
            revision = (await client.put("key")).header.revision
            first, second = await asyncio.gather(archiver.snapshot_now(), archiver.snapshot_now())
            assert first == second == archiver.status.catalog.snapshots[-1]
            assert first.revision == revision
        late = asyncio.create_task(archiver.snapshot_now())
        await asyncio.sleep(0)
    with pytest.raises(BackupError, match="has stopped"):
        await late


async def test_a_failed_proof_stops_retention_until_one_succeeds(client: Client, archive: Archive) -> None:
    first = await Archiver(client, archive, Settings()).run_once()
    archive.store.put(archive.manifest(first).file, b"damaged")
    settings = Settings(schedule=NEVER, proves=True, proof_schedule=NEVER, retention=Retention(count=2))
    async with archiving(client, archive, settings) as archiver:
        status = archiver.status
        await until(lambda: "damaged" in status.errors.get("proof", ""))
        kept = [await archiver.snapshot_now() for _ in range(2)]
        await until(lambda: status.catalog.snapshots == kept and not status.errors)
        assert status.proven_ms


async def test_a_routine_proof_reads_a_sample_and_remembers_damage(client: Client, archive: Archive) -> None:
    snapshots = [await Archiver(client, archive, Settings()).run_once() for _ in range(6)]
    assert prove(archive).files == 6
    assert prove(archive, since_ms=0).files == 3
    assert prove(archive, since_ms=snapshots[2].time_ms).files == 5
    archive.store.put(archive.manifest(snapshots[0]).file, b"damaged")
    for since_ms in (1, 0, 0, 0):
        with pytest.raises(BackupError, match="damaged"):
            prove(archive, since_ms=since_ms)


async def test_a_refused_deletion_is_reported(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    use_dummy_credentials(monkeypatch)
    with mock_bucket() as bucket:
        bucket.is_locked = True
        archive = Archive(open_store(f"s3://{BUCKET}", StoreOptions(endpoint=bucket.url)))
        async with archiving(client, archive, Settings(retention=Retention(count=1))) as archiver:
            for _ in range(2):
                await archiver.snapshot_now()
            await until(lambda: "locked" in archiver.status.errors.get("prune", ""))


async def test_two_archivers_may_run_at_once(client: Client, archive: Archive, tmp_path: Path) -> None:
    async with archiving(client, archive) as first:
        await caught_up(first)
        async with archiving(client, archive, replace(QUICK, interval_s=0.13)) as second:
            for _ in range(3):
                await client.put("key")
                await caught_up(second)
            await second.snapshot_now()
        revision = (await client.put("key")).header.revision
        await caught_up(first)
    archive.prune(Retention(count=1), 0)
    assert prove(archive).restored_revision == revision


async def test_a_restore_goes_on_if_retention_deletes_its_snapshot(
    client: Client, archive: Archive, tmp_path: Path
) -> None:
    archiver = Archiver(client, archive, Settings(retention=Retention(count=1)))
    await archiver.run_once()
    outdated = archive.catalog()
    revision = (await client.put("key")).header.revision
    await archiver.run_once()
    assert restore_file(archive, Point(), tmp_path / "file", catalog=outdated).revision == revision


@pytest.mark.parametrize("lost", ["*", "*.snapshot.zst"])
async def test_a_snapshot_that_somebody_deletes_is_replaced(
    client: Client, archive: Archive, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lost: str
) -> None:
    monkeypatch.setattr("kvtools.backup.archiver._CHECK_INTERVAL_S", 0.05)
    async with archiving(client, archive) as archiver:
        await caught_up(archiver)
        first = archiver.status.snapshot
        for path in list((tmp_path / "archive").glob(f"*/snapshots/{lost}")):
            path.unlink()
        await until(lambda: archiver.status.snapshot not in (None, first))
        revision = (await client.put("key")).header.revision
        await caught_up(archiver)
    assert restore_file(archive, Point(), tmp_path / "file").revision == revision


async def test_a_segment_that_somebody_deletes_is_noticed_and_healed(
    client: Client, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("kvtools.backup.archiver._AUDIT_INTERVAL_S", 0.2)
    use_dummy_credentials(monkeypatch)
    with mock_bucket() as bucket:
        archive = Archive(open_store(f"s3://{BUCKET}/demo", StoreOptions(endpoint=bucket.url)))
        async with archiving(client, archive, replace(QUICK, proves=True)) as archiver:
            status = archiver.status
            await until(lambda: status.proven_ms)
            revision = (await client.put("key")).header.revision
            await caught_up(archiver)
            assert not archive.has_changed(status.catalog)
            archive.store.delete(
                next(file.name for file in archive.catalog().segments if file.last == revision)
            )
            await until(
                lambda: status.snapshot.revision == revision and status.proven_ms > status.snapshot.time_ms
            )
            assert (status.errors, status.plan.window.last_revision) == ({}, revision)
            assert status.catalog.gaps()
    assert "is missing" in caplog.text


async def test_an_archiver_whose_claim_has_expired_waits_for_no_other(
    client: Client, archive: Archive, caplog: pytest.LogCaptureFixture
) -> None:
    async with archiving(client, archive) as archiver:
        await caught_up(archiver)
        for file in archive.store.scan():
            if "/writers/" in file.name:
                archive.store.delete(file.name)
        revision = (await client.put("key")).header.revision
        await until(lambda: archiver.status.revision == revision)
        await caught_up(archiver)
    assert "another process archives" not in caplog.text
    assert prove(archive).restored_revision == revision


async def test_a_snapshot_that_another_run_has_replaced_is_not_missed(
    client: Client, archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvtools.backup.archiver._CHECK_INTERVAL_S", 0.05)
    async with archiving(client, archive, Settings(schedule=NEVER)) as archiver:
        await until(lambda: archiver.status.snapshot)
        other = await Archiver(client, archive, Settings(retention=Retention(count=1))).run_once()
        await until(lambda: archiver.status.snapshot == other)
    assert archive.catalog().snapshots == [other]


@pytest.mark.parametrize("text", ["{new}", "{public}", "{old}{new}", "{old}{public}"])
async def test_a_new_key_alone_restores_the_latest_state(client: Client, tmp_path: Path, text: str) -> None:
    store = open_store(str(tmp_path / "archive"))
    old, new = Key.generate(), Key.generate()
    changed = Archive(store, Key.parse(text.format(old=old.text, new=new.text, public=new.recipients[0])))
    first = await Archiver(client, Archive(store, old), Settings()).run_once()
    async with archiving(client, changed) as archiver:
        await until(lambda: archiver.status.snapshot not in (None, first))
        revision = (await client.put("key")).header.revision
        await caught_up(archiver)
    assert restore_file(Archive(store, new), Point(), tmp_path / "file").revision == revision
    assert not changed.lacks_key(archiver.status.snapshot)


@pytest.mark.nightly
async def test_s3_holds_an_archive(client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use_dummy_credentials(monkeypatch)
    monkeypatch.setenv("MOTO_S3_DEFAULT_MAX_KEYS", "2")  # so that each listing has several pages
    with running_s3("127.0.0.1", tmp_path / "log") as server:
        server.create_bucket("backups")
        await back_up_and_restore(
            client, open_store("s3://backups/demo", StoreOptions(endpoint=server.url)), tmp_path
        )
