"""check perf, datascale: write to the cluster under load, and report whether it kept up."""

import asyncio
import math
import random
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import click
from kvclient._services.client import Client
from kvclient.errors import KvClientError
from kvclient.keys import everything
from kvclient.keys import prefix as prefix_range

from kvtools.ctl.commands import LazyGroup
from kvtools.ctl.endpoint import own_address
from kvtools.ctl.session import CommandFailedError, Session, session
from kvtools.ctl.values import DURATION
from kvtools.output.go_text import quoted
from kvtools.output.stdout import flush, write_line

__all__ = ["check"]

check = LazyGroup("check", help="Measure the cluster's performance.")

_EXIT_INVALID_INPUT: Final = 3
_CLEANUP_TIMEOUT_S: Final = 30.0
# A connection carries many requests at once, and more connections would only slow this process down.
_MAX_CONNECTIONS: Final = 8
_MAX_SLOWEST_S: Final = 0.5
_MAX_DEVIATION_S: Final = 0.1
_MIN_THROUGHPUT_RATIO: Final = 0.9
_MEMORY_METRIC: Final = "process_resident_memory_bytes"

_LOADS: Final = {
    "s": "s",
    "small": "s",
    "m": "m",
    "medium": "m",
    "l": "l",
    "large": "l",
    "xl": "xl",
    "xLarge": "xl",
}


class _Load(NamedTuple):
    #: Writes per second for `perf`, and in total for `datascale`.
    writes: int
    clients: int


# The same loads as etcdctl's.
_PERF: Final = {"s": _Load(150, 50), "m": _Load(1000, 200), "l": _Load(8000, 500), "xl": _Load(15000, 1000)}
_SCALE: Final = {
    "s": _Load(10_000, 50),
    "m": _Load(100_000, 200),
    "l": _Load(1_000_000, 500),
    "xl": _Load(3_000_000, 1000),
}
_SCALE_BYTES: Final = 1024


@dataclass(slots=True)
class _Results:
    """The results of the writes."""

    took_s: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)
    elapsed_s: float = 0.0

    @property
    def writes_per_s(self) -> float:
        return len(self.took_s) / self.elapsed_s if self.elapsed_s else 0.0

    @property
    def slowest_s(self) -> float:
        return max(self.took_s, default=0.0)

    @property
    def deviation_s(self) -> float:
        if not self.took_s:
            return 0.0
        mean = sum(self.took_s) / len(self.took_s)
        return math.sqrt(sum((took_s - mean) ** 2 for took_s in self.took_s) / len(self.took_s))


def _common_options(default_prefix: str) -> Callable[[Any], Any]:
    def decorate(command: Any) -> Any:
        for option in (
            click.option("--auto-defrag", is_flag=True, help="Defragment all endpoints afterwards."),
            click.option("--auto-compact", is_flag=True, help="Compact the history afterwards."),
            click.option(
                "--prefix", default=default_prefix, show_default=True, help="Prefix of the test's keys."
            ),
            click.option(
                "--load",
                type=click.Choice(list(_LOADS)),
                default="s",
                show_default=True,
                help="Size of the load: small, medium, large or extra large.",
            ),
        ):
            command = option(command)
        return command

    return decorate


@check.command("perf")
@_common_options("/etcdctl-check-perf/")
@click.option(
    "--duration", "duration_s", type=DURATION, default=60.0, help="How long to write.  [default: 60s]"
)
def perf(load: str, prefix: str, auto_compact: bool, auto_defrag: bool, duration_s: float) -> None:
    """Check whether the cluster handles a steady load of writes fast enough.

    kvctl can send only a few thousand writes a second.  With the loads l and xl, a low throughput may
    be the limit of kvctl and not of the cluster.
    """
    workload = _PERF[_LOADS[load]]

    async def measure() -> _Results:
        async with _clients(workload.clients) as clients:
            await _require_unused(clients[0], prefix)
            try:
                with _progress(int(duration_s)) as advance:
                    return await _steady_load(clients, workload, prefix, duration_s, advance)
            finally:
                await _clean_up(clients[0], prefix, is_compacted=auto_compact)
                if auto_defrag:
                    await _defragment(clients[0])

    _print_results(asyncio.run(measure()), workload)


def _print_results(results: _Results, workload: _Load) -> None:
    is_good = not results.errors
    _print_errors(results)
    rate = int(results.writes_per_s) + 1
    if results.writes_per_s / workload.writes <= _MIN_THROUGHPUT_RATIO:
        write_line(f"FAIL: Throughput too low: {rate} writes/s")
        is_good = False
    else:
        write_line(f"PASS: Throughput is {rate} writes/s")
    if results.slowest_s > _MAX_SLOWEST_S:
        write_line(f"Slowest request took too long: {results.slowest_s:f}s")
        is_good = False
    else:
        write_line(f"PASS: Slowest request took {results.slowest_s:f}s")
    if results.deviation_s > _MAX_DEVIATION_S:
        write_line(f"Stddev too high: {results.deviation_s:f}s")
        is_good = False
    else:
        write_line(f"PASS: Stddev is {results.deviation_s:f}s")
    write_line("PASS" if is_good else "FAIL")
    if not is_good:
        raise CommandFailedError("")


def _print_errors(results: _Results) -> None:
    if results.errors:
        write_line("FAIL: too many errors")
    for text, count in results.errors.items():
        write_line(f"FAIL: ERROR({text}) -> {count}")


@check.command("datascale")
@_common_options("/etcdctl-check-datascale/")
def datascale(load: str, prefix: str, auto_compact: bool, auto_defrag: bool) -> None:
    """Measure how much memory the member at the first endpoint needs for many keys."""
    workload = _SCALE[_LOADS[load]]

    async def measure() -> tuple[float, _Results]:
        async with _clients(workload.clients) as clients:
            await _require_unused(clients[0], prefix)
            member = await own_address(clients[0], clients[0].endpoints[0])
            before = await _resident_bytes(member, "before")
            write_line(
                f"Start data scale check for work load [{workload.writes} key-value pairs, "
                f"{_SCALE_BYTES} bytes per key-value, {workload.clients} concurrent clients]."
            )
            flush()
            try:
                with _progress(workload.writes) as advance:
                    results = await _bulk_load(clients, workload, prefix, advance)
                after = await _resident_bytes(member, "after")
            finally:
                await _clean_up(clients[0], prefix, is_compacted=auto_compact)
            if auto_defrag:
                await _defragment(clients[0])
            return after - before, results

    used_bytes, results = asyncio.run(measure())
    if results.errors:
        _print_errors(results)
        raise CommandFailedError("")
    write_line(f"PASS: Approximate system memory used : {used_bytes / (1 << 20):.2f} MB.")


# -- load ------------------------------------------------------------------------


@asynccontextmanager
async def _clients(count: int) -> AsyncIterator[list[Client]]:
    async with AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(session().client()) for _ in range(min(count, _MAX_CONNECTIONS))
        ]


async def _require_unused(client: Client, prefix: str) -> None:
    found = await client.range(prefix_range(prefix), limit=1)
    if found.kvs:
        raise CommandFailedError(
            f"prefix {quoted(prefix)} has keys. Delete with 'kvctl del --prefix {prefix}' first",
            exit_code=_EXIT_INVALID_INPUT,
        )


async def _steady_load(
    clients: Sequence[Client],
    workload: _Load,
    prefix: str,
    duration_s: float,
    advance: Callable[[int], None],
) -> _Results:
    """Make ``workload.writes`` writes a second, with at most ``workload.clients`` in flight."""
    results = _Results()
    semaphore = asyncio.Semaphore(workload.clients)
    value = bytes(1024)
    started_s = time.monotonic()
    tasks: set[asyncio.Task[None]] = set()
    sent = shown_s = 0
    while (passed_s := time.monotonic() - started_s) < duration_s:
        while shown_s < int(passed_s):
            shown_s += 1
            advance(1)
        # Start several writes per pause, because a pause for each would be too slow for thousands per second.
        due = int(passed_s * workload.writes) + 1 - sent
        for _ in range(due):
            await semaphore.acquire()
            client = clients[sent % len(clients)]
            task = asyncio.create_task(_write(client, _key(prefix, 256), value, results, semaphore))
            tasks.add(task)
            task.add_done_callback(tasks.discard)
            sent += 1
            if time.monotonic() - started_s >= duration_s:
                break
        await asyncio.sleep(min(1 / workload.writes, 0.01))
    if tasks:
        await asyncio.gather(*tasks)
    results.elapsed_s = time.monotonic() - started_s
    return results


async def _bulk_load(
    clients: Sequence[Client], workload: _Load, prefix: str, advance: Callable[[int], None]
) -> _Results:
    """Make ``workload.writes`` writes as fast as possible, ``workload.clients`` at a time."""
    results = _Results()
    writes_left = workload.writes
    value = bytes(_SCALE_BYTES // 2)
    started_s = time.monotonic()

    async def write_on(client: Client) -> None:
        nonlocal writes_left
        while writes_left > 0:
            writes_left -= 1
            await _write(client, _key(prefix, _SCALE_BYTES // 2), value, results, None)
            advance(1)

    await asyncio.gather(*(write_on(clients[n % len(clients)]) for n in range(workload.clients)))
    results.elapsed_s = time.monotonic() - started_s
    return results


async def _write(
    client: Client, key: bytes, value: bytes, results: _Results, semaphore: asyncio.Semaphore | None
) -> None:
    started_s = time.monotonic()
    try:
        await client.put(key, value)
    except KvClientError as error:
        results.errors[error.text] += 1
    else:
        results.took_s.append(time.monotonic() - started_s)
    finally:
        if semaphore is not None:
            semaphore.release()


def _key(prefix: str, size: int) -> bytes:
    return prefix.encode("utf-8", "surrogateescape") + random.randbytes(8).hex().encode().ljust(size, b"\0")


async def _clean_up(client: Client, prefix: str, *, is_compacted: bool) -> None:
    try:
        keys = prefix_range(prefix) if prefix else everything()  # The test has begun with none.
        deleted = await client.delete(keys, timeout_s=_CLEANUP_TIMEOUT_S)
    except KvClientError as error:
        write_line(f"FAIL: Cleanup failed during key deletion: ERROR({error.text})")
        return
    if is_compacted:
        revision = deleted.header.revision
        write_line(f"Compacting with revision {revision}")
        flush()
        await client.compact(revision, is_physical=True, timeout_s=_CLEANUP_TIMEOUT_S)
        write_line(f"Compacted with revision {revision}")


async def _defragment(client: Client) -> None:
    for endpoint in client.endpoints:
        write_line(f"Defragmenting {quoted(endpoint)}")
        flush()
        await client.maintenance.defragment(endpoint, timeout_s=_CLEANUP_TIMEOUT_S)
        write_line(f"Defragmented {quoted(endpoint)}")


async def _resident_bytes(endpoint: str, when: str) -> float:
    try:
        return await asyncio.to_thread(_fetched_metric, session(), endpoint)
    except (OSError, ValueError) as error:
        write_line(f"fetch error: {error}")
        write_line(f"FAIL: Could not read {_MEMORY_METRIC} {when} the put operations.")
        raise CommandFailedError("") from None


def _fetched_metric(options: Session, endpoint: str) -> float:
    """Return the memory use that an endpoint reports in its metrics.

    Raises:
        OSError: The endpoint can't be reached.
        ValueError: The metric is missing.
    """
    for line in options.fetch(endpoint, "/metrics").decode().splitlines():
        if line.startswith(f"{_MEMORY_METRIC} "):
            return float(line.split()[1])
    raise ValueError(f"could not find: {_MEMORY_METRIC}")


@contextmanager
def _progress(total: int) -> Iterator[Callable[[int], None]]:
    """Show a progress bar if standard error is a terminal; yields the function that advances it."""
    if not sys.stderr.isatty():
        yield lambda count: None
        return
    from rich.console import Console
    from rich.progress import Progress

    with Progress(console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task("", total=total)
        yield lambda count: bar.advance(task, count)
