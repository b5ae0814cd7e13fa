"""``kvctl put --ttl``."""

import json
from collections.abc import Callable

import pytest
from kvtest.commands import Finished


def test_the_key_gets_a_lease_with_the_ttl(kvctl: Callable[..., Finished], space: str) -> None:
    assert kvctl("put", space, "v", "--ttl", "10m").text == "OK\n"
    (record,) = json.loads(kvctl("get", space, "-w", "json").text)["kvs"]
    assert "granted with TTL(600s)" in kvctl("lease", "timetolive", f"{record['lease']:x}").text


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["--ttl=0"], "not a whole number of seconds, 1 or more"),
        (["--ttl=1500ms"], "not a whole number of seconds, 1 or more"),
        (["--ttl=5", "--lease=1"], "--ttl can't be used with --lease"),
    ],
)
def test_a_wrong_ttl_is_refused(kvctl: Callable[..., Finished], options: list[str], reason: str) -> None:
    assert reason in kvctl("put", "k", "v", *options).error_text


def test_a_transaction_does_not_ignore_the_ttl(kvctl: Callable[..., Finished], space: str) -> None:
    done = kvctl("txn", stdin=f"\nput {space} v --ttl=5\n\n\n".encode())
    assert "can't grant the lease for --ttl" in done.error_text
    assert kvctl("get", space).text == ""
