"""Measures the console in Chromium on a store with many keys, and how soon it shows a killed leader.

The keys are in one member on 127.0.0.1. Half of them are in one flat folder, the rest in 100 folders.
"""

import argparse
import asyncio
import contextlib
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from kvclient.txn import op_put
from kvnode.pb import rpc_pb2 as pb
from kvtest.console import CHROMIUM, NO_CHROMIUM, Console, chromium, new_page, running_console
from kvtest.processes import ClusterProcesses
from load import closed_loop, connect
from playwright.sync_api import Page
from servers import SERVERS

__all__: list[str] = []

BATCH = 100
VALUE = b"x" * 100
#: Playwright's own waits poll as rarely as twice a second. This one looks at every frame.
SHOWS = """([selector, pattern]) =>
    [...document.querySelectorAll(selector)].some(found => new RegExp(pattern).test(found.textContent))"""


def key(number: int) -> str:
    return f"/events/{number:08d}" if number % 2 else f"/tenants/{number // 2 % 100:02d}/{number:08d}"


async def fill(endpoint: str, count: int) -> None:
    def request(batch: int) -> bytes:
        numbers = range(batch * BATCH, (batch + 1) * BATCH)
        return pb.TxnRequest(success=[op_put(key(number), VALUE) for number in numbers]).SerializeToString()

    connections = await connect(endpoint.removeprefix("http://"), 1)
    await closed_loop(
        connections, "/etcdserverpb.KV/Txn", request, clients=4, total=count // BATCH, timeout_s=3600
    )


def wait_for(page: Page, selector: str, pattern: str = "") -> None:
    page.wait_for_function(f"wanted => ({SHOWS})(wanted)", arg=[selector, pattern], timeout=3_600_000)


def report(what: str, times_s: list[float]) -> None:
    print(f"  {what:<38}{statistics.median(times_s):7.2f} s  (at most {max(times_s):.2f})", flush=True)


def browse(page: Page, console: Console, timed: Callable[[str], contextlib.AbstractContextManager]) -> None:
    def entry(name: str) -> str:
        return f'[role=treeitem][title="{name}"]'

    def click(selector: str) -> None:
        page.evaluate("selector => document.querySelector(selector).click()", selector)

    page.goto("about:blank")
    with timed("first screen: the overview"):
        page.goto(console.address, wait_until="commit")
        wait_for(page, "td", "leader")
    page.goto("about:blank")
    with timed("first screen: the keys"):
        page.goto(f"{console.address}#keys:", wait_until="commit")
        wait_for(page, entry("/tenants/"))
    wait_for(page, ".total")
    with timed("open a folder with 100 folders"):
        click(entry("/tenants/"))
        wait_for(page, entry("/tenants/99/"))
    with timed("  and then their counts"):
        wait_for(page, f"{entry('/tenants/99/')} .count", r"\d")
    with timed("open a folder with half of all keys"):
        click(entry("/events/"))
        wait_for(page, entry(key(199)))
    with timed("show a value"):
        click(entry(key(1)))
        wait_for(page, ".code")


def scan(page: Page, timed: Callable[[str], contextlib.AbstractContextManager]) -> None:
    page.get_by_label("Search keys").fill("no such name")
    with timed("search all names"):
        page.keyboard.press("Enter")
        wait_for(page, ".empty", "Nothing found")
    with timed("add up what fills the store"):
        page.evaluate("() => { location.hash = 'usage:' }")
        wait_for(page, "main:not(:has(.progress)) td.share")


def measure(command: list[str], directory: Path, count: int, rounds: int) -> None:
    times_s: dict[str, list[float]] = {}

    @contextlib.contextmanager
    def timed(what: str) -> Iterator[None]:
        begun_s = time.monotonic()
        yield
        times_s.setdefault(what, []).append(time.monotonic() - begun_s)

    with ClusterProcesses(directory, command=command) as cluster:
        asyncio.run(fill(cluster.endpoints[0], count))
        with running_console(cluster.endpoints) as console, chromium() as browser:
            page = new_page(browser)
            for _ in range(rounds):
                browse(page, console, timed)
            scan(page, timed)
            peak = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{console.process.pid}/status").read_text())

    (directory / "three").mkdir()
    with (
        ClusterProcesses(directory / "three", 3, command=command) as cluster,
        running_console(cluster.endpoints) as console,
        chromium() as browser,
    ):
        page = new_page(browser)
        page.goto(console.address)
        for _ in range(rounds):
            wait_for(page, ".figure", "Healthy")
            leader = cluster.leader()
            with timed("show that the leader is killed"):
                leader.kill()
                wait_for(page, "td", "no answer")
            with timed("  and then the new leader"):
                wait_for(page, "td", "^leader")
            cluster.start()

    for what, each in times_s.items():
        report(what, each)
    print(f"  {'peak memory of kvctl ui':<38}{int(peak[1]) / 1024:7.0f} MiB", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5, help="the median of so many tries is printed")
    parser.add_argument("--servers", nargs="+", choices=SERVERS, default=["ours", "etcd"])
    options = parser.parse_args()
    if options.keys < 2 * BATCH or options.keys % BATCH:
        parser.error(f"--keys must be a multiple of {BATCH}, and at least {2 * BATCH}")
    if not CHROMIUM:
        sys.exit(NO_CHROMIUM)
    for name in options.servers:
        print(f"{name}, {options.keys:,} keys", flush=True)
        with tempfile.TemporaryDirectory(prefix="kvcluster-bench-") as directory:
            measure(SERVERS[name].split(), Path(directory), options.keys, options.rounds)


if __name__ == "__main__":
    main()
