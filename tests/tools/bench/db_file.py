"""Measures what ``member/snap/db`` costs one member under the highest rate of puts, beside etcd 3.7."""

import asyncio
import signal
import statistics
import tempfile
from collections import defaultdict
from pathlib import Path

from etcd_benchmark import run
from servers import SERVERS, running_cluster
from sweeps import until_ready
from vs_etcd import say

ROUNDS = 3
#: The number of puts for each size of the values.
PUTS = {256: 100_000, 4000: 50_000}
COMMANDS = SERVERS | {"ours, with the file": f"{SERVERS['ours']} --etcd-db-file=always"}


def measure(command: str, size: int) -> dict[str, float]:
    with (
        tempfile.TemporaryDirectory(prefix="kvcluster-bench-", dir="/var/tmp") as directory,
        running_cluster(command, 1, Path(directory)) as cluster,
    ):
        asyncio.run(until_ready(cluster))
        load = f"--conns=10 --clients=100 put --key-space-size=100000 --val-size={size} --total={PUTS[size]}"
        figures = run(cluster, load)
        if "is not a backup of" in cluster.members[0].log_text:
            raise SystemExit("the file has fallen behind")
        return {"puts/s": figures["per_s"], "p99, ms": figures["p99_ms"], "MB": cluster.disk_bytes() / 1e6}


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that members and their data are removed
    rows = defaultdict(lambda: defaultdict(list))
    for size in list(PUTS) * ROUNDS:
        for server, command in COMMANDS.items():
            figures = measure(command, size)
            say(f"{server}, {size}: {figures}")
            for row, figure in figures.items():
                rows[f"{size:,} B: {row}"][server].append(figure)
    print(f"| | {' | '.join(COMMANDS)} |\n{'|---' * (len(COMMANDS) + 1)}|")
    for row, cells in rows.items():
        medians = [statistics.median(each) for each in cells.values()]
        print(f"| {row} | {' | '.join(f'{each:,.0f} ({each / medians[0]:.2f})' for each in medians)} |")


if __name__ == "__main__":
    main()
