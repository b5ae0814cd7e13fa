"""Fills a member with each kind of data, and prints its real memory at the first refusal.  Needs root."""

import argparse
import itertools
import sys
import tempfile
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import uvloop
from kvnode.pb import rpc_pb2 as pb
from kvtest.careless.stage import Stage
from kvtest.careless.trial import Settings
from load import LoadError
from noisy_loads import User


def flood(stage: Stage, method: str, request: Callable[[int], bytes], clients: int) -> None:
    async def send() -> None:
        async with User(stage.cluster[0].client_url.removeprefix("http://"), "") as user:
            await user.repeat(method, lambda _: request(next(numbers)), clients, duration_s=1200)

    numbers = itertools.count()
    try:
        uvloop.run(send())
    except LoadError as error:
        if "MemoryFull" not in str(error):
            raise RuntimeError(f"after {next(numbers):,} requests: {error}") from error
    stage.notes.append(f"{next(numbers):,} requests")
    stage.note_refusal()


def keys(key_bytes: int, versions: int, stage: Stage, *, is_restored: bool = False) -> None:
    stage.start()
    if is_restored:
        stage.restore()
    stage.key_bytes = key_bytes
    first = pb.TxnRequest(**stage.puts(b"/inventory/devices/", 0)).SerializeToString()
    flood(stage, "KV/Txn", lambda n: first.replace(b"/000000-", b"/%06d-" % (n // versions)), 4)


def leases(stage: Stage) -> None:
    stage.start()
    request = pb.LeaseGrantRequest(TTL=86_400).SerializeToString()
    flood(stage, "Lease/LeaseGrant", lambda _: request, 200)


KINDS = {
    "short-keys": partial(keys, 32, 1),
    "long-keys": partial(keys, 3000, 1),
    "old-versions": partial(keys, 64, 2),
    "leases": leases,
    "high-revisions": partial(keys, 32, 1, is_restored=True),
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--limits-mib", type=int, nargs="+", default=[128, 512])
    parser.add_argument("--only", nargs="+", choices=KINDS, default=list(KINDS))
    parser.add_argument("--former", type=Path, help="measure this checkout, which has its own .venv")
    given, is_broken = parser.parse_args(), False
    for limit_mib, kind in itertools.product(given.limits_mib, given.only):
        settings = Settings(limit_mib=limit_mib)
        if given.former:
            settings = replace(settings, command=(f"{given.former}/.venv/bin/kvnode",))
        with tempfile.TemporaryDirectory(prefix="bench-memory-") as directory:
            stage = Stage(KINDS[kind], settings, Path(directory), 1)
            stage.run()
        print(f"{kind:15}", "; ".join(stage.broken + stage.notes), flush=True)
        is_broken |= bool(stage.broken)
    return int(is_broken)


if __name__ == "__main__":
    sys.exit(main())
