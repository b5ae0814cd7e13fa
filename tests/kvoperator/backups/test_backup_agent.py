"""The archiver's program and the restore from its archive, with a real member."""

import argparse
import asyncio
import json
import os
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from kvclient._services.client import Client
from kvclient.errors import CompactedError
from kvoperator.agent.archiver import ArchiverService
from kvoperator.agent.main import add_commands
from kvoperator.clients.archiver import ask_archiver
from kvoperator.errors import OperatorError
from kvoperator.manifests.archiver import Archiver
from kvoperator.model.backup_status import ArchiverReport
from kvoperator.model.names import BACKUP_KEY
from kvtest.buckets import mock_bucket, use_dummy_credentials
from kvtest.etcd_versions import Etcd, etcdctl, restore_flags
from kvtest.operator.archiver import BACKUP
from kvtest.operator.specs import settled_spec
from kvtest.operator.world import World
from kvtest.ports import free_port
from kvtest.processes import MemberProcess
from kvtest.waiting import DEADLINE_S
from kvtools.backup.archiver import Settings
from kvtools.backup.catalog import time_text
from kvtools.backup.retention import Retention
from kvtools.backup.schedule import Schedule
from kvtools.stores import Key, StoreOptions

pytestmark = pytest.mark.slow

QUICK = Settings(is_continuous=True, proves=True, interval_s=0.05)
Start = Callable[[MemberProcess], MemberProcess]
Restore = Callable[..., tuple[MemberProcess, dict[str, Any]]]


@pytest.fixture
def start() -> Iterator[Start]:
    started: list[MemberProcess] = []

    def start(member: MemberProcess) -> MemberProcess:
        started.append(member)
        member.start()
        member.wait_serving()
        return member

    yield start
    for member in started:
        member.kill()


@pytest.fixture
def member(start: Start, tmp_path: Path) -> MemberProcess:
    return start(MemberProcess("source", tmp_path))


KEEP = "--bump-revision=0"


@pytest.fixture
def restore(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Restore:
    """Run the init container's command. Return a member for its directory, and the termination message."""
    log = tmp_path / "termination-log"
    log.touch()
    monkeypatch.setenv("KVOPERATOR_TERMINATION_LOG", str(log))

    def restore(source: str, *more: str) -> tuple[MemberProcess, dict[str, Any]]:
        member, parser = MemberProcess(f"restored-{free_port()}", tmp_path), argparse.ArgumentParser()
        add_commands(parser)
        flags = (f"--source={source}", "--initial-cluster-token=token", *restore_flags(member), *more)
        args, handler = parser.parse_args(["restore", *flags]), signal.getsignal(signal.SIGTERM)
        try:
            code = args.run(args)
        finally:
            signal.signal(signal.SIGTERM, handler)
        result = json.loads(log.read_text())
        assert (code, member.data_dir.exists()) == ((1, False) if "error" in result else (0, True))
        return member, result

    return restore


def connect(member: MemberProcess) -> Client:
    return Client([member.client_url], timeout_s=DEADLINE_S)


class Pod:
    """What the operator does with an archiver: ask for its report, and for snapshots."""

    def __init__(self, folder: Path) -> None:
        self.port, self.request_file = free_port(), folder / "request"

    async def until(self, condition: Callable[[ArchiverReport], object]) -> ArchiverReport:
        async with asyncio.timeout(DEADLINE_S):
            while True:
                with suppress(OperatorError):
                    if condition(report := await ask_archiver("127.0.0.1", self.port)):
                        return report
                await asyncio.sleep(0.05)

    async def snapshot(self, request: str) -> ArchiverReport:
        (part := self.request_file.with_suffix(".part")).write_text(request)
        part.replace(self.request_file)
        return await self.until(lambda report: report.request == request)


@asynccontextmanager
async def archiving(
    member: MemberProcess, target: Path, settings: Settings = QUICK, key: Key | None = None
) -> AsyncIterator[Pod]:
    pod = Pod(member.log_path.parent)
    async with connect(member) as client:
        service = ArchiverService(
            client,
            member.status().header.cluster_id,
            f"file://{target}",
            settings,
            options=StoreOptions(),
            key=key,
            request_file=pod.request_file,
        )
        task = asyncio.create_task(service.run("127.0.0.1", pod.port))
        try:
            await pod.until(lambda report: report.snapshots)
            yield pod
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
            pod.request_file.unlink(missing_ok=True)


async def test_the_pod_s_command_backs_up_and_ends_cleanly(
    member: MemberProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_dummy_credentials(monkeypatch)
    pod, cluster_id = Pod(tmp_path), member.status().header.cluster_id
    with mock_bucket() as bucket:
        bucket.is_r2 = bucket.is_locked = True
        target = {"s3": {"bucket": "backups", "endpoint": bucket.url, "addressingStyle": "Path"}}
        spec = settled_spec({"backup": {**BACKUP, "timeZone": "Asia/Tokyo", "target": target}})
        assert spec.backup is not None
        names = {"cluster": "demo", "namespace": "apps", "uid": "uid", "image": "operator"}
        archiver = Archiver(**names, cluster_id=cluster_id, spec=spec, backup=spec.backup)
        workload = archiver.stateful_set(replicas=1, secrets_hash="", last_proof="")
        (container,) = workload["spec"]["template"]["spec"]["containers"]
        assert container["args"][0].count(".demo-peers.") == 3, "it can choose a follower"
        here = (
            f"--endpoint=http://127.0.0.1:{free_port()},{member.client_url}",
            f"--request-file={pod.request_file}",
            f"--scratch={tmp_path}",
        )
        (left_by_a_kill := tmp_path / "kvcluster-proof-1/data").mkdir(parents=True)
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", *container["command"], *container["args"], *here),
            *("--host=127.0.0.1", f"--port={pod.port}"),
            env={**os.environ, "POD_NAMESPACE": "apps", "KVOPERATOR_TERMINATION_LOG": str(tmp_path / "log")},
        )
        try:
            report = await pod.until(lambda report: report.proven_ms)
            process.terminate()
            assert await asyncio.wait_for(process.wait(), DEADLINE_S) == 0
        finally:
            with suppress(ProcessLookupError):
                process.kill()
    assert not left_by_a_kill.parent.exists()
    assert report.location == f"s3://backups/apps/demo/{cluster_id:x}"
    assert time_text(report.due_ms).endswith("T18:00:00.000Z")
    assert all(name.startswith(f"apps/demo/{cluster_id:x}/") for name in bucket.files)


@pytest.mark.costly
async def test_every_point_of_the_reported_window_can_be_restored(
    member: MemberProcess, start: Start, restore: Restore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key, name = Key.generate(), tmp_path / "apps/demo"
    async with archiving(member, name / "c0ffee", key=key) as pod, connect(member) as client:
        await client.put("colour", "red")
        red = await pod.until(lambda report: report.latest_revision == 2)
        while time.time() * 1000 < red.latest_ms + 2:
            await asyncio.sleep(0.002)
        await client.put("colour", "blue")
        blue = await pod.until(lambda report: report.latest_revision == 3)
    source = (f"file://{name}", "--archive")
    monkeypatch.setenv(BACKUP_KEY, Key.generate().text)
    assert "key" in restore(*source)[1]["error"]
    monkeypatch.setenv(BACKUP_KEY, key.text)
    for revision, time_ms in ((1, blue.earliest_ms), (2, red.latest_ms), (3, blue.latest_ms)):
        assert restore(*source, f"--time={time_text(time_ms)}", KEEP)[1]["revision"] == revision
    assert restore(*source, "--revision=2", KEEP)[1]["revision"] == 2
    first, second = (restore(*source, f"--revision={revision}")[1]["revision"] for revision in (3, 2))
    assert 10**9 < first < second
    assert "nearest point that can be restored is revision 3" in restore(*source, "--revision=9")[1]["error"]
    assert "Set archive.folder" in restore(f"file://{tmp_path}/apps", "--archive")[1]["error"]

    restored, result = restore(*source, "--bump-revision=1000")
    async with connect(start(restored)) as client:
        found = await client.range("colour")
        assert (found.kvs[0].value, found.header.revision) == (b"blue", 1003)
        with pytest.raises(CompactedError):
            await client.range("colour", revision=3)

    # https://github.com/cloudnative-pg/cloudnative-pg/issues/6470: a restore fails if the old archive exists.
    assert found.header.cluster_id != member.status().header.cluster_id
    async with archiving(restored, name / result["clusterID"], key=key):
        pass
    error = restore(*source)[1]["error"]
    assert all(text in error for text in ("Add one to archive.folder", "c0ffee", result["clusterID"]))
    assert restore(*source, f"--time={time_text(red.latest_ms)}", KEEP)[1]["revision"] == 2


async def test_a_flipped_bit_shows_in_kubectl_get_after_the_next_proof(
    member: MemberProcess, tmp_path: Path
) -> None:
    async with archiving(member, tmp_path / "archive") as pod:
        await pod.until(lambda report: report.proven_ms)
        (file,) = (one for one in tmp_path.glob("archive/*/snapshots/*") if one.suffix != ".json")
        content = bytearray(file.read_bytes())
        content[len(content) // 2] ^= 1
        file.write_bytes(content)
        await pod.snapshot("now")
        report = await pod.until(lambda report: "proof" in report.errors)
    world = World(1, replicas=1, spec={"backup": BACKUP})
    world.archiver.overrides = {"errors": {"proof": report.errors["proof"]}}
    await world.settle()
    for _ in range(8):
        world.now_s += 3
        world.run_controllers()
        await world.operator_pass()
    assert world.condition("Ready")["reason"] == "ProofFailed"
    assert file.name in world.condition("Ready")["message"]


async def test_restarts_keep_the_schedule_and_retention_keeps_the_newest(
    member: MemberProcess, tmp_path: Path
) -> None:
    """https://github.com/coreos/etcd-operator/issues/2152: each restart postpones the next backup.

    https://github.com/coreos/etcd-operator/issues/2113: with one more digit, the newest one is deleted.
    """
    settings = Settings(schedule=Schedule("0 0 29 2 *"), retention=Retention(count=1))
    async with archiving(member, tmp_path / "archive", settings) as pod, connect(member) as client:
        for number in range(10):
            await client.put("key", str(number))
        await pod.snapshot("now")
        before = await pod.until(lambda report: report.snapshots == 1)
    assert (before.earliest_revision, before.snapshot_revision) == (11, 11)
    async with archiving(member, tmp_path / "archive", settings) as pod:
        assert await pod.until(bool) == replace(before, request="")


@pytest.mark.parametrize("had_key", [False, True])
async def test_the_range_begins_with_the_first_snapshot_for_the_present_key(
    member: MemberProcess, tmp_path: Path, had_key: bool
) -> None:
    target = tmp_path / "archive"
    async with archiving(member, target, key=Key.generate() if had_key else None) as pod:
        before = await pod.until(lambda report: report.snapshots)
    async with connect(member) as client:
        await client.put("key", "value")
    async with archiving(member, target, key=Key.generate()) as pod:
        after = await pod.until(lambda report: report.snapshots == 2 and report.proven_ms)
    assert (before.earliest_revision, after.earliest_revision) == (1, 2)
    assert after.earliest_ms == after.snapshot_ms
    assert any(why == "OtherKey" for *_, why in after.unproven) is had_key


async def test_a_cluster_that_lost_archived_writes_goes_on_in_a_new_generation(
    member: MemberProcess, start: Start, restore: Restore, tmp_path: Path
) -> None:
    target = tmp_path / "archive"
    async with archiving(member, target) as pod, connect(member) as client:
        await client.put("key", "lost")
        await pod.until(lambda report: report.latest_revision == 2)
    member.kill()
    member.wipe()
    start(member)
    before = sorted(target.glob("v1-*/*/*"))
    for _ in range(2):
        async with archiving(member, target) as pod:
            report = await pod.until(bool)
            assert (report.location, report.generation, report.latest_revision) == (f"file://{target}", 2, 1)
    assert sorted(target.glob("v1-*/*/*")) == before
    assert "Add one to archive.folder: generation-2" in restore(f"file://{target}", "--archive")[1]["error"]
    assert restore(f"file://{target}", "--archive", "--revision=2")[1]["generation"] == 1
    for generation, revision in ((1, 2), (2, 1)):
        assert (
            restore(f"file://{target}/generation-{generation}", "--archive", KEEP)[1]["revision"] == revision
        )

    # An archive of 0.2.0 goes on in a folder beside the first.
    (target / "generation-2").rename(f"{target}-2")
    async with archiving(member, target) as pod:
        report = await pod.until(bool)
    assert (report.location, report.generation, report.snapshots) == (f"file://{target}-2", 1, 1)


@pytest.mark.outside
async def test_a_cluster_begins_with_a_snapshot_of_etcd(
    start: Start, restore: Restore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    etcd, file = start(Etcd().member("etcd", tmp_path)), tmp_path / "etcd.snapshot"
    etcdctl(etcd, "put", "colour", "green")
    etcdctl(etcd, "snapshot", "save", file)
    use_dummy_credentials(monkeypatch)
    with mock_bucket() as bucket:
        bucket.files = {"whole": file.read_bytes(), "cut": file.read_bytes()[:5000]}
        store = (f"--s3-endpoint={bucket.url}", "--s3-addressing-style=path")
        assert "can't restore" in restore("s3://backups/cut", *store)[1]["error"]
        assert "was expected" in restore("s3://backups/whole", *store, f"--sha256={'0' * 64}")[1]["error"]
        first, second = (restore("s3://backups/whole", *store)[1]["revision"] for _ in range(2))
        assert 10**9 < first < second
    async with connect(start(restore(f"file://{file}", "--bump-revision=1000")[0])) as client:
        found = await client.range("colour")
    assert (found.kvs[0].value, found.header.revision) == (b"green", 1002)


async def test_a_proof_that_would_get_the_pod_evicted_is_refused(
    member: MemberProcess, tmp_path: Path
) -> None:
    async with archiving(member, tmp_path / "backups", replace(QUICK, scratch_bytes=2**20)) as pod:
        await pod.until(lambda report: report.proven_ms)
        async with connect(member) as client:
            for number in range(4):
                await client.put(f"/compresses-well/{number}", bytes(2**19))
        await pod.snapshot("large")
        report = await pod.until(lambda report: report.errors)
        assert (
            "only 1 MiB of ephemeral storage. Set spec.backup.proof.storageClassName"
            in report.errors["proof"]
        )
        await pod.snapshot("backups go on")
