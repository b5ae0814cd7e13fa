"""kvctl and etcdctl print exactly the same for the same server.

Needs etcdctl 3.6, see ``kvtest.programs``.
"""

import asyncio
import re

import pytest
from kvclient import prefix
from kvclient._services.client import Client
from kvtest.commands import call_kvctl, run_client
from kvtest.processes import ClusterProcesses
from kvtest.programs import program

ETCDCTL = program("etcdctl") or ""

pytestmark = pytest.mark.skipif(
    not ETCDCTL, reason="no etcdctl: `tests/tools/kube/kube build` makes one, or KVTEST_ETCDCTL names one"
)

LEASE = 0x1234ABCD

JSON_NUMBERS = (
    "revision|mod_revision|create_revision|raftIndex|raftAppliedIndex|dbSize|dbSizeInUse|hash|hash_revision"
)
FIELD_NUMBERS = "RaftIndex|RaftAppliedIndex|DBSize|DBSizeInUse|Hash|HashRevision"

# These numbers differ in every run.
VARYING = [
    (re.compile(rf'("(?:{JSON_NUMBERS})":)\d+'), r"\1N"),
    (re.compile(r'(?m)^("(?:Prev)?(?:Create|Mod)?Revision" :) \d+'), r"\1 N"),
    (re.compile(rf'(?m)^("(?:{FIELD_NUMBERS})" :) \d+'), r"\1 N"),
    (re.compile(r"remaining\(\d+s\)"), "remaining(Ns)"),
    (re.compile(r'("ttl":|"TTL" : )\d+'), r"\1N"),
    (re.compile(r"\d+(\.\d+)?(ms|µs|s)\b"), "DURATION"),
    (re.compile(r"(?m)^(http\S+), \d+, \d+$"), r"\1, N, N"),
    (re.compile(r"[\d.]+ .?B, [\d.]+ .?B, \d+%"), "SIZE, SIZE, N%"),
    (re.compile(r"(true|false), (true|false), (\d+), \d+, \d+,"), r"\1, \2, \3, N, N,"),
]


async def make_same(endpoints: list[str]) -> None:
    """Create the same keys and leases again. Only their revisions differ."""
    async with Client(endpoints) as client:
        for lease in (await client.lease.list()).leases:
            await client.lease.revoke(lease.ID)
        await client.delete(prefix("versus/"))
        await client.lease.grant(600, lease_id=LEASE)
        for name in ("a", "b", "c"):
            await client.put(f"versus/{name}", f"value of {name}")
        await client.put("versus/d", b'\x00\xff "q" \n\xc3\xa9', lease_id=LEASE)


def normalised(text: str) -> str:
    for pattern, replacement in VARYING:
        text = pattern.sub(replacement, text)
    return text


TXN = """mod("versus/a") > "0"

put versus/a "new value"
get versus/ --prefix
del versus/b

get versus/c

"""


@pytest.mark.parametrize("output", ["simple", "json", "fields"])
@pytest.mark.parametrize(
    ("command", "stdin"),
    [
        pytest.param("get versus/ --prefix", "", id="get-prefix"),
        pytest.param("get versus/nothing", "", id="get-nothing"),
        pytest.param("put versus/a 2 --prev-kv", "", id="put-prev"),
        pytest.param("del versus/ --prefix --prev-kv", "", id="del-prefix"),
        pytest.param("txn", TXN, id="txn"),
        pytest.param(f"lease timetolive {LEASE:x} --keys", "", id="lease-ttl"),
        pytest.param("lease timetolive 77", "", id="lease-ttl-gone"),
        pytest.param("lease list", "", id="lease-list"),
        pytest.param(f"lease keep-alive {LEASE:x} --once", "", id="lease-keep-alive"),
        pytest.param(f"lease revoke {LEASE:x}", "", id="lease-revoke"),
        pytest.param("member list", "", id="member-list"),
        pytest.param("endpoint status", "", id="endpoint-status"),
        pytest.param("endpoint health", "", id="endpoint-health"),
        pytest.param("endpoint hashkv", "", id="endpoint-hashkv"),
        pytest.param("alarm list", "", id="alarm-list"),
    ],
)
def test_kvctl_prints_the_same_as_etcdctl(
    single: ClusterProcesses, command: str, stdin: str, output: str
) -> None:
    words = [*command.split(), "-w", output]
    asyncio.run(make_same(single.endpoints))
    theirs = run_client([ETCDCTL], single.endpoints, *words, stdin=stdin.encode())
    asyncio.run(make_same(single.endpoints))
    ours = call_kvctl(single.endpoints, *words, stdin=stdin.encode())
    assert ours.error_text == ""
    assert normalised(ours.stdout.decode("utf-8", "surrogateescape")) == normalised(
        theirs.stdout.decode("utf-8", "surrogateescape")
    )
    assert ours.code == theirs.code


@pytest.mark.parametrize(
    "command",
    [
        pytest.param("get versus/a --rev 1000000000", id="future-revision"),
        pytest.param("put versus/zz --ignore-value", id="ignore-value-of-nothing"),
        pytest.param("put versus/a v --lease 77", id="unknown-lease"),
        pytest.param("member remove 1234", id="unknown-member"),
        pytest.param("move-leader 1234", id="unknown-transferee"),
        pytest.param("compaction 1000000000", id="future-compaction"),
    ],
)
def test_kvctl_fails_with_the_same_reason_and_exit_code_as_etcdctl(
    single: ClusterProcesses, command: str
) -> None:
    theirs = run_client([ETCDCTL], single.endpoints, *command.split())
    ours = call_kvctl(single.endpoints, *command.split())
    their_reason = theirs.error_text.splitlines()[-1]
    assert ours.error_text == f"{their_reason} (endpoint {single.endpoints[0]})\n"
    assert ours.code == theirs.code
