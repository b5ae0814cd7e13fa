"""Shows kvcluster in half a minute: three members are used, killed, backed up and restored.

    make demo

The first failed step ends the demo with the reason, the logs of the members and status 1. All members listen
on 127.0.0.1 and use a temporary directory, which is removed at the end.
"""

import asyncio
import contextlib
import signal
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from kvclient.aio import Client, Watch
from kvclient.errors import KvClientError
from kvclient.txn import compare_version, op_put
from kvtest.terminal import in_terminal
from kvtools.local import LocalCluster
from rich.console import Console
from rich.markup import escape
from rich.text import Text

KVCTL = str(Path(sys.executable).with_name("kvctl"))
#: The time limit of each wait. An idle machine needs less than a second.
DEADLINE_S = 60.0

console = Console(highlight=False, soft_wrap=True)


class DemoFailedError(Exception):
    """A step has failed."""


@contextlib.contextmanager
def step(title: str) -> Iterator[None]:
    """Print the title of a step, and its duration at the end."""
    console.print(f"[bold]{title}[/bold]")
    begun_s = time.monotonic()
    yield
    console.print(f"  [green]done[/green] in {time.monotonic() - begun_s:.2f} s")


def kvctl(endpoints: str, *arguments: str, note: str = "") -> str:
    """Run kvctl, and print the command and its output."""
    console.print(f"  [cyan]$ kvctl {' '.join(arguments)}[/cyan]{note}")
    timeouts = [f"--{kind}-timeout={DEADLINE_S:.0f}s" for kind in ("dial", "command")]
    command = [KVCTL, "--endpoints", endpoints, *timeouts, *arguments]
    # In a pipe, kvctl would print its format for scripts, which has no headings.
    with in_terminal(command, columns=console.width - 4) as terminal:
        code = terminal.wait()
    output = Text.from_ansi(terminal.text.replace("\r\n", "\n").rstrip())
    if code:
        raise DemoFailedError(f"kvctl {' '.join(arguments)}: {output}")
    for line in output.split():
        console.print("   ", line)
    return output.plain


def expect(condition: bool, what: str) -> None:
    """End the demo if the condition is false."""
    if not condition:
        raise DemoFailedError(f"this is not true: {what}")


class Counter:
    """Writes 1, 2, 3, ... to one key, each exactly once, even if members are killed."""

    def __init__(self, client: Client) -> None:
        self.stored: list[int] = []
        self.sent_again = 0
        self._client = client

    async def write_until(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            await self._write(len(self.stored) + 1)

    async def _write(self, number: int) -> None:
        """Write ``number`` and repeat it after an error. The comparison prevents a second write."""
        is_next = compare_version("count", "=", number - 1)
        async with asyncio.timeout(DEADLINE_S):
            while True:
                try:
                    await self._client.txn([is_next], [op_put("count", str(number))])
                    break
                except KvClientError:
                    self.sent_again += 1
                    await asyncio.sleep(0.01)
        self.stored.append(number)


async def lose_the_leader(cluster: LocalCluster, endpoints: str) -> None:
    """Kill the leader while one client writes and another watches. Neither may miss anything."""
    stop = asyncio.Event()
    # Both connect to the leader, so that they lose their connections.
    first = (await asyncio.to_thread(cluster.leader)).client_url
    ordered = sorted(cluster.endpoints, key=lambda endpoint: endpoint != first)
    async with Client(ordered, timeout_s=10.0) as client, client.watch_prefix("count") as watch:
        counter = Counter(client)
        stored = counter.stored
        seen: list[int] = []
        async with asyncio.TaskGroup() as tasks:
            writer = tasks.create_task(counter.write_until(stop))
            reader = tasks.create_task(_collect(watch, seen))
            await _until(lambda: len(stored) >= 50, "50 writes")
            leader = await asyncio.to_thread(cluster.leader)
            await asyncio.to_thread(leader.kill)
            killed_at, killed_s = len(stored), time.monotonic()
            console.print(f"  killed {leader.name}, the leader, after {killed_at} writes")
            await _until(lambda: len(stored) > killed_at + 1, "a write after the leader was killed")
            gap_s = time.monotonic() - killed_s
            await _until(lambda: len(stored) > killed_at + 50, "50 more writes")
            stop.set()
            await writer
            await _until(lambda: seen[-1:] == stored[-1:], "the last write reaches the watch")
            reader.cancel()
        record = await client.get("count")
    expect(record is not None and int(record.value) == stored[-1], "the last write is stored")
    expect(seen == stored, "the watch received each write once and in order")
    console.print(
        f"  the next write was stored after {gap_s * 1000:.0f} ms; the watch got all {len(seen)} in order"
    )
    if counter.sent_again:
        console.print(
            "  a write got no answer from the killed leader; the client repeated it, and it was stored once"
        )
    await asyncio.to_thread(leader.start)
    await asyncio.to_thread(leader.wait_serving, DEADLINE_S)
    console.print(f"  started {leader.name} again")
    kvctl(endpoints, "status")


async def _collect(watch: Watch, seen: list[int]) -> None:
    async for change in watch:
        seen.append(int(change.record.value))


async def _until(condition: Callable[[], bool], what: str) -> None:
    try:
        async with asyncio.timeout(DEADLINE_S):
            while not condition():
                await asyncio.sleep(0.002)
    except TimeoutError:
        raise DemoFailedError(f"not within {DEADLINE_S:.0f} s: {what}") from None


def show(cluster: LocalCluster, restored: LocalCluster) -> None:
    """Run all steps."""
    with step("1. Start three members"):
        cluster.start(DEADLINE_S)
    endpoints = ",".join(cluster.endpoints)
    with step("2. Show their status"):
        kvctl(endpoints, "status")
    with step("3. Write, and read linearizably from each member"):
        kvctl(endpoints, "put", "hello", "world")
        for member in cluster:
            printed = kvctl(member.client_url, "get", "hello", note=f"  # from {member.name}")
            expect(printed == "hello\nworld", f"{member.name} returns what was written")
    with step("4. Kill the leader while one client writes and another watches"):
        asyncio.run(lose_the_leader(cluster, endpoints))
    backup = cluster.directory / "backup.db"
    with step("5. Take a snapshot, then delete the key"):
        kvctl(cluster.endpoints[0], "snapshot", "save", str(backup))
        kvctl(endpoints, "snapshot", "status", str(backup))
        kvctl(endpoints, "del", "hello")
    with step("6. Restore the snapshot into a new cluster"):
        member = restored[0]
        kvctl(
            endpoints, "snapshot", "restore", str(backup),
            "--data-dir", str(member.data_dir), "--name", member.name,
            "--initial-cluster", f"{member.name}={member.peer_url}",
            "--initial-advertise-peer-urls", member.peer_url,
            "--initial-cluster-token", "restored",
        )  # fmt: skip
        restored.start(DEADLINE_S)
        printed = kvctl(member.client_url, "get", "hello")
        expect(printed == "hello\nworld", "the restored cluster has the key")
    with step("7. Stop all members; each exits with 0"):
        for member in cluster:
            expect(member.terminate(DEADLINE_S) == 0, f"{member.name} exits with 0")


def _interrupted(*_: object) -> None:
    raise KeyboardInterrupt


def main() -> None:
    # Ctrl-C also stops a running kvctl. With asyncio's handler, that would look like a failure.
    signal.signal(signal.SIGINT, _interrupted)
    console.print("[bold]kvcluster[/bold]: three members on 127.0.0.1\n")
    begun_s = time.monotonic()
    with (
        contextlib.closing(LocalCluster(3)) as cluster,
        contextlib.closing(LocalCluster(flags={"initial-cluster-token": "restored"})) as restored,
    ):
        try:
            show(cluster, restored)
        except KeyboardInterrupt:
            sys.exit("\nInterrupted; stopping the members.")
        except Exception as failure:
            error = failure
            while isinstance(error, ExceptionGroup):
                error = error.exceptions[0]
            reason = next(iter(str(error).splitlines()), type(error).__name__)
            console.print(f"\n[bold red]The demo failed[/bold red]: {escape(reason)}\n")
            for members in (cluster, restored):
                if members[0].log_text:
                    members.print_logs()
            sys.exit(1)
    console.print(f"\n[bold green]Everything worked[/bold green], in {time.monotonic() - begun_s:.1f} s.")


if __name__ == "__main__":
    main()
