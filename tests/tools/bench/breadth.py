"""Times every feature through each interface that users call, beside etcd and its tools.

make bench NAME=breadth

Each side has one open member. With SETUP=default, it has three with TLS, and a user with a prefix talks to a
follower. That leaves out what only root may do, and asyncio, because aetcd has no TLS.

Each side first has a tenth of the keys, and then all of them. The keys are written in
scattered order. A ratio is etcd's time divided by ours, as the median of alternating rounds, so above 1
favours kvcluster. The growth is our time with all keys divided by that with a tenth.
"""

import argparse
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from breadth_rows import Row, rows_for
from breadth_side import Shape, Side
from servers import PROGRAMS, SERVERS, command_of, running_cluster
from vs_etcd import as_application, let_the_first_lead, wait_for_write

#: Ten times the keys may take this many times as long.
MAX_GROWTH = 15

#: The seconds of each round, by row and side.
Times = dict[tuple[str, str], list[float]]


@contextmanager
def running_side(name: str, shape: Shape, folder: Path, options: argparse.Namespace) -> Iterator[Side]:
    checkout, is_default = options.checkout, options.setup == "default"
    if name == "etcd":
        command, tools = SERVERS[name], PROGRAMS
    else:
        command = command_of(checkout) if checkout else SERVERS[name]
        tools = checkout.absolute() / ".venv/bin" if checkout else Path(sys.executable).parent
    flags = "--auth-token-ttl 3600"
    if name == "ours" and options.memory_limit:
        flags += f" --memory-limit-bytes {options.memory_limit}"
    with (
        running_cluster(command, 3 if is_default else 1, folder, flags, is_tls=is_default) as cluster,
        ExitStack() as stack,
    ):
        wait_for_write(cluster)
        if is_default:
            let_the_first_lead(cluster)
        seen = as_application(cluster, "/", "--prefix") if is_default else cluster
        side = Side(name == "ours", seen, tools, shape, stack)
        side.fill()
        yield side


def measure(rows: list[Row], shape: Shape, options: argparse.Namespace) -> Times:
    times: Times = defaultdict(list)
    with TemporaryDirectory() as scratch, ExitStack() as stack:
        sides = {
            name: stack.enter_context(running_side(name, shape, Path(scratch, name), options))
            for name in SERVERS
        }
        for row in rows:
            print(f"{shape.keys} keys: {row.name}", file=sys.stderr, flush=True)
            for _ in range(options.rounds if row.is_repeatable else 1):
                for name in sides if row.has_peer else ["ours"]:
                    times[row.name, name].append(row.time(sides[name]))
    return times


def ratio_of(times: Times, row: Row) -> float:
    pairs = zip(times[row.name, "etcd"], times[row.name, "ours"], strict=True)
    return median(theirs / ours for theirs, ours in pairs)


def report(rows: list[Row], small: Times, large: Times) -> Iterator[str]:
    yield "| | kvcluster, ms | etcd, ms | ratio | with a tenth of the keys | growth |"
    yield "|---|---|---|---|---|---|"
    compared = sorted((row for row in rows if row.has_peer), key=lambda row: ratio_of(large, row))
    for row in [*compared, *(row for row in rows if not row.has_peer)]:
        ours_s = median(large[row.name, "ours"])
        growth = ours_s / median(small[row.name, "ours"])
        flag = ", **worse than linear**" if growth > MAX_GROWTH else ""
        peer = ["", "", ""]
        if row.has_peer:
            theirs_ms = 1000 * median(large[row.name, "etcd"])
            peer = [f"{theirs_ms:.2f}", f"{ratio_of(large, row):.2f}", f"{ratio_of(small, row):.2f}"]
        yield f"| {row.name} | {1000 * ours_s:.2f} | {' | '.join(peer)} | {growth:.1f}{flag} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=200_000)
    parser.add_argument("--key-bytes", type=int, default=16)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--versions", type=int, default=1, help="how often each key is written")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rows", default="", help="a regular expression that selects rows")
    parser.add_argument("--checkout", type=Path, help="measure this checkout's member and tools instead")
    parser.add_argument("--setup", choices=("open", "default"), default="open")
    parser.add_argument("--memory-limit", type=int, help="bytes for our members' caches and clients")
    options = parser.parse_args()
    rows = [row for row in rows_for(options.setup) if re.search(options.rows, row.name)]
    shape = Shape(options.keys, options.key_bytes, options.value_bytes, options.versions)
    small, large = (measure(rows, each, options) for each in (replace(shape, keys=shape.keys // 10), shape))
    table = "\n".join(report(rows, small, large))
    print(table)
    Path("build/bench").mkdir(parents=True, exist_ok=True)
    Path("build/bench/breadth.md").write_text(f"{shape}, {options.setup}\n\n{table}\n")


if __name__ == "__main__":
    main()
