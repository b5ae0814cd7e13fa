"""kvctl quota."""

import asyncio
import json
from collections.abc import Callable

import pytest
from kvclient._services.client import Client
from kvtest.commands import Finished
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S

Kvctl = Callable[..., Finished]


def test_a_rule_is_changed_shown_and_deleted(kvctl: Kvctl, single: ClusterProcesses, space: str) -> None:
    pattern = f"{space}*/"

    async def prepare() -> None:
        async with Client(single.endpoints, timeout_s=DEADLINE_S) as client:
            await client.quotas.set(pattern, max_keys=1, owner="KVCluster")
            await client.put(f"{space}a/1", "v")

    asyncio.run(prepare())
    assert "KVCluster" in kvctl("quota", "list").text
    changed = kvctl("quota", "set", pattern, "--max-bytes=1.5KiB")
    assert "100%" in changed.text
    assert "KVCluster no longer manages" in changed.error_text
    assert "is already full" in changed.error_text
    assert "its limit is 1" in kvctl("put", f"{space}a/2", "v").error_text

    kvctl("quota", "set", pattern, "--report-only")
    kvctl("put", f"{space}a/2", "v")
    (usage,) = json.loads(kvctl("quota", "usage", space, "-w", "json").text)["usages"]
    assert (usage["prefix"], usage["used_ratio"], usage["rule"]["max_bytes"]) == (f"{space}a/", 2, 1536)
    assert [kvctl("quota", "delete", pattern).code for _ in range(2)] == [0, 1]


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("/a/*", "wildcards only at its end"),
        ("a --max-bytes=lots", "not a size"),
        ("a --max-bytes=0.5", "not a size"),
        ("a --max-keys=99999999999999999999", "not in the range"),
    ],
)
def test_bad_input_is_explained(kvctl: Kvctl, arguments: str, reason: str) -> None:
    done = kvctl("quota", "set", *arguments.split())
    assert done.code != 0
    assert reason in done.error_text
