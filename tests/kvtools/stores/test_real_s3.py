"""A real S3 server, which checks signatures and checksums: SeaweedFS, from conda-forge."""

import json
import random
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from kvclient._services.client import Client
from kvtest.archives import back_up_and_restore
from kvtest.buckets import use_dummy_credentials
from kvtest.ports import free_port
from kvtest.processes import ClusterProcesses
from kvtest.programs import program
from kvtest.waiting import DEADLINE_S, wait_until
from kvtools.stores import DeniedError, Key, MissingError, StoreOptions, open_store, pack, unpack

pytestmark = [pytest.mark.outside, pytest.mark.nightly]

CONTENT = random.Random(1).randbytes(20_000_000)


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    weed = program("weed") or shutil.which("weed")
    if weed is None:
        pytest.skip("weed is missing: micromamba install -c conda-forge seaweedfs")
    folder, port = tmp_path_factory.mktemp("weed"), free_port()
    user = {"name": "u", "credentials": [{"accessKey": "id", "secretKey": "secret"}], "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [user]}))
    command = [weed, "server", "-dir=.", "-ip=127.0.0.1", "-master.telemetry=false", "-volume.max=100"]
    command += ["-master.volumeSizeLimitMB=64", "-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]
    command += [
        f"-s3.port={port}",
        *(f"-{part}.port={free_port()}" for part in ("master", "volume", "filer")),
    ]
    command += [f"-{part}.port.grpc={free_port()}" for part in ("master", "volume", "filer", "s3")]
    client = boto3.client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{port}",
        region_name="us-east-1",
        aws_access_key_id="id",
        aws_secret_access_key="secret",
        config=Config(retries={"max_attempts": 0}, defaults_mode="standard"),
    )

    def answers() -> bool:
        try:
            return bool(client.list_buckets())
        except (BotoCoreError, ClientError):
            return False

    with closing(client), subprocess.Popen(command, cwd=folder) as server:
        try:
            wait_until(answers, what="SeaweedFS answers")
            client.create_bucket(Bucket="plain")
            yield client
        finally:
            server.kill()


@pytest.fixture(autouse=True)
def options(s3: Any, monkeypatch: pytest.MonkeyPatch) -> StoreOptions:
    use_dummy_credentials(monkeypatch)
    return StoreOptions(endpoint=s3.meta.endpoint_url)


def test_a_packed_file_is_written_read_listed_and_deleted(options: StoreOptions) -> None:
    store, key = open_store("s3://plain/team #1?/100% ü", options), Key.generate()
    size = store.put("a/file", pack([CONTENT], key))
    assert [(one.name, one.size) for one in store.list()] == [("a/file", size)]
    assert b"".join(unpack(store.get("a/file"), key)) == CONTENT
    store.delete("a/file")
    with pytest.raises(MissingError):
        store.read("a/file")


def test_a_failed_upload_leaves_no_parts(s3: Any, options: StoreOptions) -> None:
    def failing() -> Iterator[bytes]:
        yield CONTENT
        raise ValueError("the source failed")

    with pytest.raises(ValueError, match="the source failed"):
        open_store("s3://plain", options).put("failed", failing())
    assert not s3.list_multipart_uploads(Bucket="plain").get("Uploads")


def test_a_bucket_with_object_lock_takes_files(
    s3: Any, options: StoreOptions, monkeypatch: pytest.MonkeyPatch
) -> None:
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
    s3.put_object_lock_configuration(Bucket="locked", ObjectLockConfiguration=lock)
    open_store("s3://locked", options).put("first", CONTENT)
    monkeypatch.setenv("AWS_CHECKSUM_ALGORITHM", "SHA256")  # as Amazon's refusal would turn it on
    store = open_store("s3://locked", options)
    store.put("second", CONTENT)
    assert store.read("first") == store.read("second") == CONTENT


def test_a_wrong_secret_is_named(options: StoreOptions, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(DeniedError, match="SignatureDoesNotMatch"):
        open_store("s3://plain", options).put("file", b"")


async def test_it_holds_an_archive_behind_a_page_of_other_files(
    options: StoreOptions, tmp_path: Path
) -> None:
    store = open_store("s3://plain/archive", options)
    for number in range(1001):
        store.put(f"other/{number}", b"")
    with ClusterProcesses(tmp_path) as cluster:
        async with Client(cluster.endpoints, timeout_s=DEADLINE_S) as client:
            await back_up_and_restore(client, store, tmp_path)
    assert len(store.list("other")) == 1001
