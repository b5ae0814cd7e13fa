"""Requests that our own clients never make. They get an error and stop no member."""

import asyncio
import json
import sys
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest
from grpc import aio
from kvclient import KvClientError
from kvclient._services.client import Client
from kvnode.apply.commands import CommandKind, encode_command
from kvnode.pb import rpc_pb2
from kvnode.raft.types import Entry, EntryKind
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.engines import DiskEngines
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S
from kvtest.workload import equal_hashes

pytestmark = pytest.mark.costly

MakeCluster = Callable[..., ClusterProcesses]


def post(member: MemberProcess, path: str, body: dict[str, str | int]) -> tuple[int, dict[str, object]]:
    """Send JSON to a member, as ``curl`` does."""
    request = urllib.request.Request(f"{member.client_url}{path}", json.dumps(body).encode())
    try:
        with urllib.request.urlopen(request, timeout=DEADLINE_S) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)


async def test_an_unknown_alarm_type_is_refused_and_all_members_stay_healthy(
    trio: ClusterProcesses, client: Client
) -> None:
    for alarm in (3, 4, 300):
        request = {"action": "ACTIVATE", "memberID": "7", "alarm": alarm}
        status, answer = await asyncio.to_thread(post, trio[0], "/v3/maintenance/alarm", request)
        assert (status, answer.get("message")) == (400, "etcdserver: unknown alarm type")
    await client.put("k", "v")
    for member in trio:
        status, answer = await asyncio.to_thread(post, member, "/v3/maintenance/status", {})
        assert (status, answer.get("errors")) == (200, None)
        with urllib.request.urlopen(f"{member.client_url}/health", timeout=DEADLINE_S) as health:
            assert json.load(health) == {"health": "true", "reason": ""}
    await equal_hashes(trio)


async def test_a_clients_corrupt_alarm_stops_no_member_and_can_be_cleared(
    trio: ClusterProcesses, client: Client
) -> None:
    for member in trio:
        member_id = (await asyncio.to_thread(member.status)).header.member_id
        request = {"action": "ACTIVATE", "memberID": str(member_id), "alarm": "CORRUPT"}
        assert (await asyncio.to_thread(post, trio[0], "/v3/maintenance/alarm", request))[0] == 200
    with pytest.raises(KvClientError, match="corrupt cluster"):
        await client.put("k", "refused, as with etcd")
    for alarm in (await client.maintenance.alarms()).alarms:
        await client.maintenance.disarm(alarm)
    await client.put("k", "v")
    await equal_hashes(trio)
    assert all(member.is_running for member in trio)


async def test_a_sorted_range_with_the_largest_limit_is_answered(cluster: MakeCluster) -> None:
    member = cluster(1)[0]
    async with Client(member.client_url) as client:
        await client.put("a", "v")
        limit = str(2**63 - 1)
        request = {"key": "YQ==", "range_end": "Yg==", "limit": limit, "sort_target": "VERSION"}
        status, answer = await asyncio.to_thread(post, member, "/v3/kv/range", request)
        assert (status, answer["count"]) == (200, "1")
        await client.put("a", "the same process")
    assert member.log_path.read_text().count("--- start") == 1


def poison(directory: Path) -> None:
    """Add an entry to a stopped member's log that crashed version 0.1.0 at every start."""
    data = DataDirectory(directory, DiskEngines())
    data.check()
    opened = data.open()
    log = opened.log
    index = log.last_index() + 1
    alarm = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=7, alarm=300)
    command = encode_command(CommandKind.ALARM, 1, alarm.SerializeToString())
    entry = Entry(log.hard_state.term, index, EntryKind.NORMAL, command)
    log.save(log.hard_state._replace(commit=index), [entry])
    opened.close()
    data.close()


async def test_a_log_that_crashed_version_0_1_0_can_be_used(cluster: MakeCluster) -> None:
    member = cluster(1)[0]
    async with Client(member.client_url) as client:
        await client.put("k", "kept")
        await asyncio.to_thread(member.terminate)
        poison(member.data_dir)
        for _ in range(2):
            await asyncio.to_thread(member.restart)
            assert (await client.get("k")).value == b"kept"
            await client.put("after", "v")


#: A member with two bugs: it can't read the key "bad", and can't answer a put with the previous value.
_BROKEN_ANSWERS = """
import os, sys

os.environ["KVNODE_PURE"] = "1"

from kvnode.api.requests import reading
from kvnode.api.services import kv
from kvnode.apply.writes import KeyWriter
from kvnode.cli import main


def broken(function, is_bad):
    def call(*args):
        if is_bad(*args):
            raise ZeroDivisionError("found by a client")
        return function(*args)
    return call


reading.encode_key = broken(reading.encode_key, lambda view, key, *_: key == b"bad")
reply = kv.KvService._reply_with_pairs
kv.KvService._reply_with_pairs = broken(reply, lambda service, call, response: response.HasField("prev_kv"))
sys.exit(main())
"""


async def test_an_internal_error_fails_only_the_request_that_causes_it(cluster: MakeCluster) -> None:
    member = cluster(1, command=[sys.executable, "-c", _BROKEN_ANSWERS])[0]
    async with Client(member.client_url) as client:
        await client.put("bad", "v")
        with pytest.raises(KvClientError, match="internal error"):
            await client.get("bad")
        with pytest.raises(KvClientError, match="internal error"):
            await client.get("bad", is_serializable=True)
        with pytest.raises(KvClientError, match="internal error"):
            await client.put("bad", "w", prev_kv=True)
        assert (await client.put("good", "v")).header.revision == 4
    log = member.log_path.read_text()
    assert (
        log.count('"msg":"request failed"')
        == log.count('"error":"ZeroDivisionError: found by a client"')
        == 3
    )
    assert log.count("--- start") == 1


#: A member with a bug in its store: it fails in the middle of a put of the key "bad".
_BROKEN_STORE = """
import os, sys

os.environ["KVNODE_PURE"] = "1"

from kvnode.cli import main
from kvnode.mvcc.store import Store

put = Store.put


def put_unless_bad(store, key, value, lease):
    put(store, key, value, lease)
    if key == b"bad":
        raise ZeroDivisionError


Store.put = put_unless_bad
sys.exit(main())
"""


async def test_a_command_that_no_member_can_apply_is_skipped(cluster: MakeCluster) -> None:
    trio = cluster(3, command=[sys.executable, "-c", _BROKEN_STORE])
    async with Client(trio.endpoints, timeout_s=DEADLINE_S) as client:
        lease = await client.lease.grant(600)
        await client.put("k", "1", lease_id=lease.ID)
        async with client.watch("k") as watch:
            with pytest.raises(KvClientError, match="internal error"):
                await client.put("bad", "v")
            assert (await client.put("k", "2", lease_id=lease.ID)).header.revision == 3
            event = (await anext(watch)).events[0]
            assert (event.kv.value, event.kv.mod_revision) == (b"2", 3)
        assert await client.get("bad") is None
        assert (await client.lease.time_to_live(lease.ID)).TTL > 500
    await equal_hashes(trio)
    assert all(member.is_running for member in trio)


@pytest.mark.parametrize("method", ["Put", "Txn"])
async def test_many_puts_that_keep_a_large_value_do_not_pass_the_quota_together(
    cluster: MakeCluster, method: str
) -> None:
    member = cluster(1, quota_backend_bytes="2000000")[0]
    put = rpc_pb2.PutRequest(key=b"k", ignore_value=True)
    request = put if method == "Put" else rpc_pb2.TxnRequest(success=[{"request_put": put}])
    async with Client(member.client_url) as client:
        await client.put("k", bytes(200_000))
    async with aio.insecure_channel(member.client_url.removeprefix("http://")) as channel:
        call = channel.unary_unary(f"/etcdserverpb.KV/{method}")
        calls = [call(request.SerializeToString()) for _ in range(200)]
        codes = [(await each.code()).name for each in calls]
    assert set(codes) == {"OK", "RESOURCE_EXHAUSTED"}
    assert codes.count("OK") < 20
