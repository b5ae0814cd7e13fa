"""Fills a member under real memory limits, and prints the sizing table of the production guide.  Needs root.

Keys have 64 bytes and values 256.  Every tenth key also has an old version.  The run fails if the member
warns of its memory, refuses a write, or lacks a key after a restart.
"""

import argparse
import random
import sys
import tempfile
from functools import partial
from pathlib import Path

from kvtest.careless.stage import Stage, under
from kvtest.careless.trial import Settings

#: The memory limit in MiB for each number of keys.
LIMITS = {100_000: 256, 1_000_000: 512, 2_000_000: 1024}
PREFIX = b"/inventory/devices/"


def write(stage: Stage, numbers: range) -> None:
    for first in range(0, len(numbers), 125):
        keys = ((b"%b%09d" % (PREFIX, number)).ljust(64, b"k") for number in numbers[first : first + 125])
        puts = [{"request_put": {"key": key, "value": random.randbytes(256)}} for key in keys]
        stage.call("KV.Txn", success=puts)


def grow(sizes: list[int], stage: Stage) -> None:
    print("| keys | memory limit | memory in use | part of the quota | data directory |\n" + "|---" * 5 + "|")
    member = stage.cluster[0]
    for before, keys in zip([0, *sizes], sizes, strict=False):
        stage.resize(LIMITS[keys])
        stage.start()  # only a start sizes the buffers
        write(stage, range(before, keys))
        write(stage, range(before, keys, 10))
        assert not stage.warns
        used_mib, size_mib = stage.used_mib, member.status().dbSize >> 20
        stage.cluster.stop()
        disk_mib = sum(file.stat().st_blocks * 512 for file in member.data_dir.rglob("*")) >> 20
        stage.start()
        assert stage.call("KV.Range", **under(PREFIX), count_only=True).count == keys
        cells = (f"{mib:,} MiB" for mib in (LIMITS[keys], used_mib, size_mib, disk_mib))
        print(f"| {keys:,} | {' | '.join(cells)} |", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, nargs="+", choices=LIMITS, default=list(LIMITS))
    sizes = sorted(parser.parse_args().keys)
    with tempfile.TemporaryDirectory(prefix="bench-sizing-") as directory:
        stage = Stage(partial(grow, sizes), Settings(), Path(directory), 1)
        stage.run()
    print(*stage.broken, sep="\n", file=sys.stderr)
    return int(bool(stage.broken))


if __name__ == "__main__":
    sys.exit(main())
