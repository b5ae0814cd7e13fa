"""The snapshot agent: from a member's stream to a volume or a bucket, and back into a data directory."""

import argparse
import asyncio
import hashlib
import json
import shutil
import signal
import ssl
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import boto3
import pytest
from grpc import aio
from kvclient import ConnectionFailedError
from kvclient._services.cluster import ClusterCalls
from kvnode.pb import rpc_pb2
from kvnode.raft.types import ConfState, MemberId, SnapshotMetadata
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.engines import DiskEngines
from kvnode.storage.snapshots import SnapshotHeader, SnapshotWriter, verify
from kvoperator.__main__ import main
from kvoperator.agent.errors import AgentError
from kvoperator.agent.main import _store_options, add_commands
from kvoperator.agent.places import Place, place_of
from kvoperator.agent.restore import RestoreArguments, restore_snapshot
from kvoperator.agent.snapshot import take_snapshot
from kvoperator.manifests.agent import storage_of
from kvoperator.model.snapshot import file_of_uri, parse_snapshot_spec
from kvtest import buckets
from kvtest.buckets import MockBucket, mock_bucket, use_dummy_credentials
from kvtest.certificates import TestAuthority
from kvtest.members.memory_engine import MemoryEngine
from kvtest.ports import free_port
from kvtest.waiting import DEADLINE_S, wait_until
from kvtools.stores import Key, StoreError, StoreOptions, open_store
from kvtools.stores import bucket as bucket_module
from moto.server import ThreadedMotoServer

CLUSTER_ID = 0xC0FFEE
HEADER = SnapshotHeader(
    cluster_id=CLUSTER_ID,
    member_id=1,
    metadata=SnapshotMetadata(40, 2, ConfState((MemberId(1),), ())),
    revision=77,
    compact_revision=-1,
)
URL = "http://demo-0.demo-peers.apps.svc:2380"
BUCKET = "snapshots"
RESTORE_FLAGS = (
    "--data-dir=d --name=n --initial-cluster=c --initial-cluster-token=t --initial-advertise-peer-urls=u"
)


def stream(records: int = 2000) -> list[bytes]:
    engine = MemoryEngine()
    batch = engine.batch()
    for number in range(records):
        batch.put(b"r%016d" % number, b"v" * 500)
    engine.write(batch, sync=False)
    return list(SnapshotWriter(engine, HEADER))


@asynccontextmanager
async def serving(
    chunks: list[bytes], *, has_digest: bool = True, hangs: bool = False, port: int = 0
) -> AsyncIterator[str]:
    """A member that serves only Maintenance.Snapshot."""

    async def snapshot(
        _request: rpc_pb2.SnapshotRequest, _context: object
    ) -> AsyncIterator[rpc_pb2.SnapshotResponse]:
        digest = hashlib.sha256()
        for chunk in chunks:
            digest.update(chunk)
            yield rpc_pb2.SnapshotResponse(blob=chunk)
        if hangs:
            await asyncio.Event().wait()
        if has_digest:
            yield rpc_pb2.SnapshotResponse(blob=digest.digest())

    import grpc

    server = aio.server()
    handler = grpc.unary_stream_rpc_method_handler(
        snapshot,
        request_deserializer=rpc_pb2.SnapshotRequest.FromString,
        response_serializer=rpc_pb2.SnapshotResponse.SerializeToString,
    )
    generic = grpc.method_handlers_generic_handler("etcdserverpb.Maintenance", {"Snapshot": handler})
    server.add_generic_rpc_handlers((generic,))
    port = server.add_insecure_port(f"127.0.0.1:{port}")
    await server.start()
    try:
        yield f"http://127.0.0.1:{port}"
    finally:
        await server.stop(None)


@pytest.fixture(scope="module")
def s3_url() -> Iterator[str]:
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=free_port(), verbose=False)
    server.start()
    host, port = server.get_host_and_port()
    yield f"http://{host}:{port}"
    server.stop()


@pytest.fixture(autouse=True)
def mock(monkeypatch: pytest.MonkeyPatch) -> Iterator[MockBucket]:
    use_dummy_credentials(monkeypatch)
    with mock_bucket() as server:
        yield server


def on_volume(path: Path) -> Place:
    return place_of(f"file://{path}")


@pytest.fixture
def options(s3_url: str) -> StoreOptions:
    client = boto3.client("s3", endpoint_url=s3_url, region_name="us-east-1")
    client.create_bucket(Bucket=BUCKET)
    return StoreOptions(endpoint=s3_url, addressing_style="path")


def arguments(directory: Path, sha256: str | None = None) -> RestoreArguments:
    return RestoreArguments(
        data_dir=directory / "data",
        name="demo-0",
        initial_cluster=f"demo-0={URL}",
        initial_cluster_token="apps/demo/uid",
        initial_advertise_peer_urls=URL,
        sha256=sha256,
    )


async def test_a_snapshot_on_a_volume_is_complete_and_describes_itself(tmp_path: Path) -> None:
    path = tmp_path / "demo" / "s.snapshot"
    async with serving(stream()) as endpoint:
        result = await take_snapshot(endpoint, on_volume(path), cluster_id=CLUSTER_ID)
    assert result.to_json() == {
        "bytes": path.stat().st_size,
        "sha256": hashlib.sha256(path.read_bytes()).hexdigest(),
        "revision": 77,
        "clusterID": "c0ffee",
    }
    assert verify(path).header == HEADER
    subprocess.run(["sha256sum", "-c", "s.snapshot.sha256"], cwd=path.parent, check=True, capture_output=True)
    assert sorted(file.name for file in path.parent.iterdir()) == ["s.snapshot", "s.snapshot.sha256"]


@pytest.mark.parametrize(
    ("chunks", "has_digest"),
    [
        pytest.param(stream()[:-1], True, id="the-end-is-missing"),
        pytest.param(stream(), False, id="no-checksum"),
        pytest.param([b"x" * 600, *stream()[1:]], True, id="not-a-snapshot"),
    ],
)
async def test_a_broken_stream_leaves_no_file(tmp_path: Path, chunks: list[bytes], has_digest: bool) -> None:
    async with serving(chunks, has_digest=has_digest) as endpoint:
        with pytest.raises(AgentError):
            await take_snapshot(endpoint, on_volume(tmp_path / "s.snapshot"))
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("is_packed", [False, True])
async def test_a_job_that_runs_again_reports_its_file_and_leaves_it(tmp_path: Path, is_packed: bool) -> None:
    path, checksum = tmp_path / "s", tmp_path / "s.sha256"
    packing = {"key": Key.generate(), "compress": True} if is_packed else {}

    async def take(records: int, *, keeps_existing: bool = True) -> object:
        async with serving(stream(records)) as endpoint:
            return await take_snapshot(endpoint, on_volume(path), keeps_existing=keeps_existing, **packing)

    first = await take(10)
    files = path.read_bytes(), checksum.read_text()
    assert await take(20) == first
    checksum.unlink()
    assert await take(20) == first
    assert (path.read_bytes(), checksum.read_text()) == files
    checksum.write_text("0" * 64)
    with pytest.raises(AgentError, match="doesn't match its checksum"):
        await take(20)
    assert path.read_bytes() == files[0]
    assert await take(20, keeps_existing=False) != first  # as for a script that calls the agent


@pytest.mark.parametrize("may_read", [False, True])
async def test_the_agent_says_if_it_cannot_see_its_file(mock: MockBucket, may_read: bool) -> None:
    mock.may_list, mock.may_read = False, may_read
    place = place_of(f"s3://{buckets.BUCKET}/s", StoreOptions(endpoint=mock.url, addressing_style="path"))
    async with serving(stream(10)) as endpoint:
        result = await take_snapshot(endpoint, place, keeps_existing=True)
    assert (result.is_write_only, sorted(mock.files)) == (not may_read, ["s", "s.sha256"])


def test_only_the_second_of_two_agents_with_one_target_finishes(tmp_path: Path) -> None:
    """If somebody deletes the pod of a Job, Kubernetes starts the next one before the first has ended."""
    place = on_volume(tmp_path / "s")

    def first() -> Iterator[bytes]:
        yield b"first" * 1000
        place.write([b"second"])

    with pytest.raises(StoreError, match="can't be written"):
        place.write(first())
    assert (b"".join(place.pieces()), place.checksum()) == (b"second", hashlib.sha256(b"second").hexdigest())
    assert sorted(file.name for file in tmp_path.iterdir()) == ["s", "s.sha256"]


def test_the_volumes_group_can_read_a_snapshot(tmp_path: Path) -> None:
    """A restored cluster may run with a different user ID than the original cluster."""
    tmp_path.chmod(0o2775)  # as the kubelet does for the pod's fsGroup
    on_volume(tmp_path / "s").write([])
    (expected := tmp_path / "expected").touch(0o660)
    assert (tmp_path / "s").stat().st_mode == expected.stat().st_mode


@pytest.mark.parametrize("kind", ["file", "s3"])
@pytest.mark.costly
async def test_a_terminated_agent_leaves_nothing(tmp_path: Path, mock: MockBucket, kind: str) -> None:
    target = f"file://{tmp_path}/s" if kind == "file" else f"s3://{buckets.BUCKET}/s"

    def unfinished() -> list[object]:
        return [*tmp_path.iterdir(), *mock.uploads, *mock.files]

    async with serving(stream(30_000), hangs=True) as endpoint:
        command = [sys.executable, "-m", "kvoperator", "agent", "snapshot", f"--endpoint={endpoint}"]
        with subprocess.Popen([*command, f"--target={target}", f"--s3-endpoint={mock.url}"]) as agent:
            await asyncio.to_thread(wait_until, lambda: bool(unfinished()), what="the file is begun")
            agent.terminate()
            assert await asyncio.to_thread(agent.wait, 60) == 128 + signal.SIGTERM
    assert unfinished() == []


async def test_a_snapshot_of_another_cluster_is_refused(tmp_path: Path) -> None:
    async with serving(stream()) as endpoint:
        with pytest.raises(AgentError, match="belongs to cluster c0ffee, not to cluster bad"):
            await take_snapshot(endpoint, on_volume(tmp_path / "s"), cluster_id=0xBAD)
    assert list(tmp_path.iterdir()) == []


async def test_an_endpoint_without_a_member_is_reported(tmp_path: Path) -> None:
    with pytest.raises(AgentError, match="the members didn't send a snapshot"):
        await take_snapshot(f"http://127.0.0.1:{free_port()}", on_volume(tmp_path / "s"))


async def test_a_snapshot_waits_for_members_that_refuse_at_first(tmp_path: Path, monkeypatch) -> None:
    port, refusals, list_members = free_port(), [], ClusterCalls.list_members

    async def counted(*arguments, **options):
        try:
            return await list_members(*arguments, **options)
        except ConnectionFailedError as error:
            refusals.append(error)
            raise

    monkeypatch.setattr(ClusterCalls, "list_members", counted)
    place, patience = on_volume(tmp_path / "s"), time.monotonic() + DEADLINE_S
    taking = asyncio.create_task(take_snapshot(f"http://127.0.0.1:{port}", place, patient_until_s=patience))
    await asyncio.to_thread(wait_until, lambda: len(refusals) > 3 or taking.done(), "four refusals")
    async with serving(stream(), port=port):
        assert (await taking).revision == HEADER.revision


def test_a_bucket_that_refuses_at_first_is_waited_for(monkeypatch) -> None:
    port, pauses = free_port(), []
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=port, verbose=False)
    endpoint = f"http://127.0.0.1:{port}"

    def pause(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 3:
            server.start()
            boto3.client("s3", endpoint_url=endpoint, region_name="us-east-1").create_bucket(Bucket=BUCKET)

    monkeypatch.setattr(bucket_module, "time", SimpleNamespace(monotonic=time.monotonic, sleep=pause))
    options = StoreOptions(endpoint=endpoint, retries=0, patient_until_s=time.monotonic() + DEADLINE_S)
    store = open_store(f"s3://{BUCKET}", options)
    store.put("late", b"data")
    try:
        assert store.read("late") == b"data"
        # An answer is final, however early it comes.
        with pytest.raises(StoreError, match="NoSuchBucket"):
            open_store("s3://nowhere", options).put("late", b"data")
        assert len(pauses) == 3
    finally:
        server.stop()


@pytest.mark.parametrize(
    "command", ["snapshot --endpoint=e --target=t", f"restore --source=s {RESTORE_FLAGS}"]
)
def test_new_pods_wait_half_a_minute_for_their_network(command: str) -> None:
    add_commands(parser := argparse.ArgumentParser())
    before_s = time.monotonic()
    patient_until_s = _store_options(parser.parse_args(command.split())).patient_until_s
    assert before_s + 30 <= patient_until_s <= time.monotonic() + 30


@pytest.mark.costly
async def test_a_bucket_gets_large_snapshots_in_parts(options: StoreOptions) -> None:
    place = place_of(f"s3://{BUCKET}/a/b/large.snapshot", options)
    async with serving(stream(40_000)) as endpoint:
        result = await take_snapshot(endpoint, place)
    assert result.bytes > 16 << 20
    assert hashlib.sha256(b"".join(place.pieces())).hexdigest() == result.sha256 == place.checksum()
    assert verify(place).header == HEADER


async def test_a_missing_bucket_is_reported(options: StoreOptions) -> None:
    async with serving(stream(40_000)) as endpoint:
        with pytest.raises(StoreError, match="s3://nowhere/s can't be written: NoSuchBucket"):
            await take_snapshot(endpoint, place_of("s3://nowhere/s", options))


async def test_a_failed_upload_is_aborted(options: StoreOptions, s3_url: str) -> None:
    async with serving(stream(30_000)[:-1]) as endpoint:
        with pytest.raises(AgentError):
            await take_snapshot(endpoint, place_of(f"s3://{BUCKET}/broken", options))
    client = boto3.client("s3", endpoint_url=s3_url, region_name="us-east-1")
    assert "Uploads" not in client.list_multipart_uploads(Bucket=BUCKET)
    keys = [one["Key"] for one in client.list_objects_v2(Bucket=BUCKET).get("Contents", [])]
    assert not any(key.startswith("broken") for key in keys)


async def test_an_unreachable_object_store_is_reported() -> None:
    options = StoreOptions(endpoint=f"http://127.0.0.1:{free_port()}", retries=0)
    with pytest.raises(StoreError, match="can't be read"):
        list(place_of(f"s3://{BUCKET}/s", options).pieces())


@pytest.mark.parametrize("kind", ["file", "s3"])
async def test_a_restored_directory_belongs_to_a_new_cluster(
    kind: str, tmp_path: Path, options: StoreOptions
) -> None:
    location = f"file://{tmp_path}/s.snapshot" if kind == "file" else f"s3://{BUCKET}/restore/s.snapshot"
    place = place_of(location, options)
    async with serving(stream()) as endpoint:
        taken = await take_snapshot(endpoint, place)
    result = restore_snapshot(place, arguments(tmp_path / "volume", taken.sha256))
    assert result["revision"] == 77
    assert result["clusterID"] != "c0ffee"
    with DataDirectory(tmp_path / "volume" / "data", DiskEngines()) as directory:
        assert directory is not None
    assert [path.name for path in (tmp_path / "volume").iterdir()] == ["data"]
    before = sorted(path.name for path in (tmp_path / "volume" / "data").iterdir())
    assert "skipped" in restore_snapshot(place, arguments(tmp_path / "volume", taken.sha256))
    assert sorted(path.name for path in (tmp_path / "volume" / "data").iterdir()) == before


async def test_a_snapshot_is_not_restored_again_after_the_volume_was_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Kubernetes runs init containers again when a node restarts. The lost member would get its IDs back."""
    async with serving(stream()) as endpoint:
        await take_snapshot(endpoint, on_volume(tmp_path / "s"))
    command = ["agent", "restore", f"--source=file://{tmp_path}/s", f"--data-dir={tmp_path}/data"]
    command += ["--name=demo-0", f"--initial-cluster=demo-0={URL}", "--initial-cluster-token=t"]
    command += [f"--initial-advertise-peer-urls={URL}"]
    monkeypatch.setenv("INITIAL_CLUSTER_STATE", "new")
    assert main(command) == 0
    assert (tmp_path / "data").exists()
    shutil.rmtree(tmp_path / "data")
    monkeypatch.setenv("INITIAL_CLUSTER_STATE", "existing")
    assert main(command) == 0
    assert not (tmp_path / "data").exists()


async def test_a_snapshot_with_another_checksum_is_refused(tmp_path: Path) -> None:
    place = on_volume(tmp_path / "s.snapshot")
    async with serving(stream()) as endpoint:
        await take_snapshot(endpoint, place)
    with pytest.raises(AgentError, match=f"but {'0' * 64} was expected"):
        restore_snapshot(place, arguments(tmp_path / "volume", "0" * 64))
    assert list((tmp_path / "volume").iterdir()) == []


async def test_a_changed_file_is_refused_by_the_checksum_file_next_to_it(tmp_path: Path) -> None:
    path = tmp_path / "s.snapshot"
    async with serving(stream()) as endpoint:
        await take_snapshot(endpoint, on_volume(path))
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)
    with pytest.raises(AgentError, match="checksum"):
        restore_snapshot(on_volume(path), arguments(tmp_path / "volume"))


async def test_a_restore_needs_no_room_for_a_copy_of_the_snapshot(tmp_path: Path) -> None:
    volume = tmp_path / "volume"
    seen: set[str] = set()

    class Watched(Place):
        def pieces(self) -> Iterator[bytes]:
            for piece in super().pieces():
                seen.update(path.name for path in volume.iterdir())
                yield piece

    async with serving(stream()) as endpoint:
        await take_snapshot(endpoint, on_volume(tmp_path / "s"))
    restore_snapshot(Watched(open_store(str(tmp_path)), "s"), arguments(volume))
    assert seen == {"data.restoring"}


async def test_a_full_volume_is_not_blamed_on_the_bucket(tmp_path: Path, options: StoreOptions) -> None:
    async with serving(stream()) as endpoint:
        await take_snapshot(endpoint, place_of(f"s3://{BUCKET}/full", options))
    # A limit on the size of files stands for a full disk: writes fail in the same way.
    code = (
        "import resource, signal, sys; from kvoperator.__main__ import main; "
        "signal.signal(signal.SIGXFSZ, signal.SIG_IGN); "
        "resource.setrlimit(resource.RLIMIT_FSIZE, (300_000, 300_000)); sys.exit(main(sys.argv[1:]))"
    )
    command = [
        *(sys.executable, "-c", code, "agent", "restore", f"--source=s3://{BUCKET}/full"),
        *(f"--s3-endpoint={options.endpoint}", "--s3-addressing-style=path"),
        *(f"--data-dir={tmp_path}/data", "--name=demo-0", f"--initial-cluster=demo-0={URL}"),
        *("--initial-cluster-token=t", f"--initial-advertise-peer-urls={URL}"),
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
    error = json.loads(done.stderr.splitlines()[-1])["error"]
    assert error.startswith(f"can't restore: {tmp_path}/data.restoring")
    assert error.endswith("File too large")
    assert list(tmp_path.iterdir()) == []


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(StoreError, match=r"nothing\.snapshot does not exist"):
        restore_snapshot(on_volume(tmp_path / "nothing.snapshot"), arguments(tmp_path / "volume"))


@pytest.mark.parametrize("location", ["file://host/x", "file:///", "s3://bucket", "http://x/y", "x"])
def test_a_location_is_a_file_or_an_object(location: str) -> None:
    with pytest.raises(AgentError, match="is neither"):
        place_of(location, StoreOptions())


def test_the_termination_message_is_one_json_object(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    log = tmp_path / "termination-log"
    log.touch()
    monkeypatch.setenv("KVOPERATOR_TERMINATION_LOG", str(log))
    places = f"--endpoint=http://127.0.0.1:{free_port()}", f"--target=file://{tmp_path}/s"
    code = main(["agent", "snapshot", "--network-wait=1", *places])
    assert code == 1
    assert "the members didn't send a snapshot" in json.loads(log.read_text())["error"]
    assert json.loads(capsys.readouterr().err) == json.loads(log.read_text())


@pytest.mark.costly
def test_the_operator_does_not_load_what_only_the_agent_needs() -> None:
    heavy = ("obstore", "kvnode.storage.leveldb.engine")
    code = f"import sys, kvoperator.runtime.run; print([name for name in {heavy} if name in sys.modules])"
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=DEADLINE_S
    )
    assert done.stdout.strip() == "[]"


def restore_command(source: str, directory: Path, options: StoreOptions, *more: str) -> int:
    flags = {
        "source": source,
        "data-dir": directory / "data",
        "name": "demo-0",
        "initial-cluster": f"demo-0={URL}",
        "initial-cluster-token": "token",
        "initial-advertise-peer-urls": URL,
        "s3-endpoint": options.endpoint,
        "s3-addressing-style": "path",
    }
    parser = argparse.ArgumentParser()
    add_commands(parser)
    args = parser.parse_args(["restore", *(f"--{name}={value}" for name, value in flags.items()), *more])
    handler = signal.getsignal(signal.SIGTERM)
    try:
        return args.run(args)
    finally:
        signal.signal(signal.SIGTERM, handler)


@pytest.mark.parametrize("folder", ["team#1", "#", "what?a=b", "100%", "%2F%41", "a b+ü;[c]&*", "a\tb"])
def test_every_character_of_a_location_counts(tmp_path: Path, options: StoreOptions, folder: str) -> None:
    for root in (f"s3://{BUCKET}", f"file://{tmp_path}"):
        places = {name: place_of(f"{root}/{folder}/{name}", options) for name in ("one", "two")}
        for name, place in places.items():
            place.write([name.encode()])
        assert [b"".join(place.pieces()) for place in places.values()] == [b"one", b"two"]
    assert (tmp_path / folder / "one").read_bytes() == b"one"
    client = boto3.client("s3", endpoint_url=options.endpoint, region_name="us-east-1")
    assert client.get_object(Bucket=BUCKET, Key=f"{folder}/one")["Body"].read() == b"one"


@pytest.mark.parametrize(
    ("missing", "command"),
    [
        (["kopf", "kubernetes", "prometheus_client"], "run"),
        (["kopf"], "run"),
    ],
)
def test_without_the_extra_a_command_says_what_to_install(missing: list[str], command: str) -> None:
    # Python treats a module as missing if its entry is None.
    program = (
        f"import sys; sys.modules.update(dict.fromkeys({missing}))\n"
        "from kvoperator.__main__ import main; sys.exit(main())"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, *command.split()], capture_output=True, text=True, check=False
    )
    assert done.returncode != 0
    assert "pip install '.[operator]'" in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize("kind", ["s3", "gcs", "azure"])
@pytest.mark.costly
async def test_an_encrypted_snapshot_goes_to_a_store_with_a_private_ca_and_back(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The agent gets only the arguments and variables that the operator gives its container."""
    authority, key = TestAuthority(tmp_path / "ca"), Key.generate()
    files, tls = authority.issue("store"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files.cert_file, files.key_file)
    secret = {**buckets.CREDENTIALS, "ca.crt": authority.ca_file.read_text(), "key": key.text}
    with mock_bucket(tls) as store:
        with pytest.raises(StoreError, match="certificate is not trusted"):
            open_store("s3://b", StoreOptions(endpoint=store.url, retries=0)).list()
        bucket = {"bucket": buckets.BUCKET, "container": buckets.BUCKET, "account": "account"}
        bucket |= {"endpoint": store.url, "credentialsSecretName": "s", "caSecretName": "s"}
        target = {kind: bucket, "compression": "Zstd", "encryption": {"secretName": "s"}}
        file = parse_snapshot_spec({"clusterRef": {"name": "demo"}, "target": target}).file("apps", "s", "1")
        storage = storage_of(file, is_read_only=False)
        assert file_of_uri(storage.location, target) == file
        for variable in storage.env:
            if value := variable.get("value") or secret.get(variable["valueFrom"]["secretKeyRef"]["key"]):
                monkeypatch.setenv(variable["name"], value)
        async with serving(stream()) as endpoint:
            command = [sys.executable, "-m", "kvoperator", "agent", "snapshot", f"--endpoint={endpoint}"]
            command += [f"--target={storage.location}", "--compress", *storage.args]
            taken = json.loads(await asyncio.to_thread(subprocess.check_output, command))
        content = store.files["apps/demo/s-1.snapshot.zst.age"]
        assert content.startswith(b"age-encryption.org/v1")
        assert (taken["bytes"], taken["sha256"]) == (len(content), hashlib.sha256(content).hexdigest())
        assert len(content) < 100_000
        options = StoreOptions(endpoint=store.url)
        assert restore_command(storage.location, tmp_path / "right", options) == 0
        monkeypatch.setenv("KV_BACKUP_KEY", Key.generate().text)
        assert restore_command(storage.location, tmp_path / "wrong", options) == 1
    assert ".zst.age is encrypted with another key" in capsys.readouterr().err
    assert list((tmp_path / "wrong").iterdir()) == []


def test_a_restore_needs_neither_a_checksum_file_nor_the_right_to_list(
    tmp_path: Path, mock: MockBucket
) -> None:
    mock.files["s"], mock.may_list, mock.cut_after = b"".join(stream(8000)), False, 2_500_000
    assert restore_command(f"s3://{buckets.BUCKET}/s", tmp_path, StoreOptions(endpoint=mock.url)) == 0


def test_a_restore_can_raise_the_revision(
    tmp_path: Path, mock: MockBucket, capsys: pytest.CaptureFixture[str]
) -> None:
    mock.files["s"], options = b"".join(stream()), StoreOptions(endpoint=mock.url)
    assert restore_command(f"s3://{buckets.BUCKET}/s", tmp_path, options, "--bump-revision=1000") == 0
    assert json.loads(capsys.readouterr().out)["revision"] == 1077
