"""watch: print changes of keys, or run a command for each, until interrupted."""

import asyncio
import os
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import click
from kvclient._services.client import Client
from kvclient._services.watch import WatchBatch, Watcher
from kvclient.errors import CompactedError, WatchCanceledError
from kvclient.keys import KeyRange
from kvnode.pb import kv_pb2

from kvtools.ctl.commands import KvctlCommand
from kvtools.ctl.key_requests import key_fields
from kvtools.ctl.session import CommandFailedError, say, session, warn
from kvtools.ctl.unused import check_global_options, warn_of_options
from kvtools.ctl.user_commands import commands_end_first, running
from kvtools.ctl.values import TIME, split_words
from kvtools.output.go_text import quoted
from kvtools.output.stdout import echo, flush

__all__ = ["run_for_events", "watch"]

_EXEC = "kvclient.watch.exec"

_EXIT_INVALID_INPUT: Final = 3
_EXIT_INTERRUPTED: Final = 5


class _WatchCommand(KvctlCommand):
    """Separates the arguments after ``--``, which are the command line of a program to run."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            position = args.index("--")
            ctx.meta[_EXEC] = tuple(args[position + 1 :])
            args = args[:position]
        return super().parse_args(ctx, args)


@dataclass(frozen=True, slots=True, kw_only=True)
class _WatchSpec:
    """The options of one watch, and the program to run for its events."""

    keys: KeyRange
    start_revision: int
    since_s: float | None
    prev_kv: bool
    progress_notify: bool
    program: tuple[str, ...]


@click.command("watch", cls=_WatchCommand)
@click.argument("key", required=False, envvar=["KVCTL_WATCH_KEY", "ETCDCTL_WATCH_KEY"])
@click.argument("range_end", required=False, envvar=["KVCTL_WATCH_RANGE_END", "ETCDCTL_WATCH_RANGE_END"])
@click.option("--prefix", is_flag=True, help="Select all keys that begin with KEY.")
@click.option(
    "--also",
    "more_keys",
    multiple=True,
    metavar="KEY",
    help="Another key to watch (or prefix, with --prefix).  Repeatable.",
)
@click.option("--rev", type=int, default=0, help="Start at this revision.  0 means now.")
@click.option("--since", type=TIME, help="Start at this time, such as 14:02, or 10m for ten minutes ago.")
@click.option("--prev-kv", is_flag=True, help="Also print the previous key and value for each event.")
@click.option(
    "--progress-notify",
    is_flag=True,
    help="Print the current revision now and then when there are no events.",
)
@click.option(
    "-i", "--interactive", is_flag=True, help="Read watch and progress commands from standard input."
)
def watch(interactive: bool, more_keys: tuple[str, ...], **params: Any) -> None:
    """Print changes to KEY, or to the keys from KEY up to but not including RANGE_END.

    To run a command for each event, put it after a double dash.  It gets the event in the environment
    variables ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE:

    \b
      kvctl watch jobs/ --prefix -- sh -c 'echo "$ETCD_WATCH_KEY changed"'

    When kvctl ends, it sends SIGTERM to a command that still runs, and waits for it.

    With -i, each line of standard input is a command: "watch [options] KEY [RANGE_END]" starts a
    watch, and "progress" prints the revision up to which all events have arrived.
    """
    program: tuple[str, ...] = click.get_current_context().meta.get(_EXEC, ())
    if interactive:
        if params["key"] is not None:
            raise click.UsageError("KEY can't be used with --interactive")
        if params["since"] is not None:
            raise click.UsageError("--since belongs on the line of each watch, with --interactive")
        warn_of_options(["more_keys", *params], "belongs on the line of each watch, with --interactive")
        if program:
            raise click.UsageError("the command belongs on the line of each watch, with --interactive")
        try:
            session().run(lambda client: _until_terminated(_interactive(client)))
        except BaseExceptionGroup as group:
            # An error in one watch ends all of them; report the first error.
            raise group.exceptions[0] from None
        return
    specs = _watch_specs(program, more_keys, params)
    say("Waiting for changes. Press Ctrl-C to stop.")
    session().run(lambda client: _until_terminated(_follow_all(client, specs)))


def _watch_specs(
    program: tuple[str, ...], more_keys: Sequence[str], params: Mapping[str, Any]
) -> list[_WatchSpec]:
    """Return a watch for KEY, and one for each ``--also``."""
    ranges = [params] if params["key"] is not None else []
    ranges += [{**params, "key": key, "range_end": None} for key in more_keys]
    if not ranges:
        raise click.UsageError("watch needs a key")
    since_ms = params["since"]
    if since_ms is not None and params["rev"]:
        raise click.UsageError("--since and --rev can't be used together")
    return [
        _WatchSpec(
            keys=KeyRange(**key_fields(selection)),
            start_revision=params["rev"],
            since_s=None if since_ms is None else max(since_ms, 0) / 1000,
            prev_kv=params["prev_kv"],
            progress_notify=params["progress_notify"],
            program=program,
        )
        for selection in ranges
    ]


def _watcher(client: Client, spec: _WatchSpec) -> Watcher:
    return client.watch(
        spec.keys,
        start_revision=spec.start_revision,
        since=spec.since_s,
        prev_kv=spec.prev_kv,
        progress_notify=spec.progress_notify,
    )


async def _until_terminated(watches: Awaitable[None]) -> None:
    with commands_end_first():
        await watches


async def _follow_all(client: Client, specs: Sequence[_WatchSpec]) -> None:
    tasks = [asyncio.create_task(_follow(_watcher(client, spec), spec.program)) for spec in specs]
    try:
        # If one watch fails, end all, because the user would not notice the missing keys.
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            if not task.cancelling():  # A second cancellation would end the wait for its command.
                task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def _follow(watcher: Watcher, program: Sequence[str]) -> None:
    printer = session().printer()
    try:
        async with watcher:
            async for batch in watcher:
                printer.watch(batch)
                flush()
                if program:
                    await run_for_events(batch, program)
    except CompactedError as error:
        if error.response is not None:
            printer.watch(WatchBatch(error.response.header.revision, (), error.response))
            flush()
        echo(
            f"watch was canceled ({error.text}; the oldest revision to watch from is "
            f"{error.compact_revision})",
            err=True,
        )
        raise CommandFailedError(
            f"watch is canceled by the server (endpoint {error.endpoint})", exit_code=_EXIT_INTERRUPTED
        ) from None
    except WatchCanceledError as error:
        echo(f"watch was canceled ({error.text})", err=True)
        if error.advice:
            echo(error.advice, err=True)
        raise CommandFailedError(
            f"watch is canceled by the server (endpoint {error.endpoint})", exit_code=_EXIT_INTERRUPTED
        ) from None


async def run_for_events(batch: WatchBatch, program: Sequence[str]) -> None:
    """Run ``program`` once for each event, with the event in its environment variables.

    Raises:
        CommandFailedError: The program could not be run, or failed.
    """
    for event in batch.events:
        variables = {
            "ETCD_WATCH_REVISION": str(batch.revision),
            "ETCD_WATCH_EVENT_TYPE": quoted(kv_pb2.Event.EventType.Name(event.type)),
            "ETCD_WATCH_KEY": quoted(event.kv.key),
            "ETCD_WATCH_VALUE": quoted(event.kv.value),
        }
        try:
            async with running(program, variables) as process:
                code = await process.wait()
        except CommandFailedError as error:  # The system limits the size of a variable.
            pair = f"the key {variables['ETCD_WATCH_KEY']}, whose value has {len(event.kv.value)} bytes"
            raise CommandFailedError(f"{error}, for {pair}") from None
        if code != 0:
            raise CommandFailedError(f"{program[0]} exited with {code}")


# -- interactive ---------------------------------------------------------------


async def _interactive(client: Client) -> None:
    """Run the commands on standard input.  The watches end when the input ends."""
    watchers: list[Watcher] = []
    async with asyncio.TaskGroup() as group:
        async for line in _lines_of_stdin():
            try:
                words = split_words(line)
                if not words:
                    continue
                if words[0] == "progress":
                    if words[1:]:
                        warn("the arguments of progress are ignored")
                    for watcher in watchers:
                        await watcher.request_progress()
                    continue
                specs = _parse_line(words)
            except click.exceptions.Exit:
                continue  # after ``watch --help``
            except (ValueError, click.UsageError) as error:
                message = error.format_message() if isinstance(error, click.UsageError) else str(error)
                echo(f"Invalid command {line.strip()!r}: {message}", err=True)
                continue
            for spec in specs:
                watcher = _watcher(client, spec)
                watchers.append(watcher)
                group.create_task(_follow(watcher, spec.program))
        raise CommandFailedError("error reading watch request line: EOF", exit_code=_EXIT_INVALID_INPUT)


async def _lines_of_stdin() -> AsyncIterator[str]:
    """Yield the lines of standard input as they are typed.

    A daemon thread reads the file descriptor directly.  Python waits for threads of a pool at exit, and a
    thread that reads ``sys.stdin`` holds its lock.  With either, Ctrl-C would hang until the user presses
    Enter.
    """
    loop = asyncio.get_running_loop()
    pieces: asyncio.Queue[bytes] = asyncio.Queue()

    def read() -> None:
        while True:
            try:
                piece = os.read(sys.stdin.fileno(), 65536)
                loop.call_soon_threadsafe(pieces.put_nowait, piece)
            except (OSError, RuntimeError):  # RuntimeError: the loop has ended.
                return
            if not piece:
                return

    threading.Thread(target=read, name="stdin", daemon=True).start()
    rest = b""
    while piece := await pieces.get():
        *lines, rest = (rest + piece).split(b"\n")
        for line in lines:
            yield line.decode("utf-8-sig", "surrogateescape")
    if rest:
        yield rest.decode("utf-8-sig", "surrogateescape")


def _parse_line(words: Sequence[str]) -> list[_WatchSpec]:
    if words[0] != "watch":
        raise ValueError("use watch or progress")
    ctx = watch.make_context("watch", list(words[1:]))
    check_global_options(ctx)
    return _watch_specs(ctx.meta.get(_EXEC, ()), ctx.params["more_keys"], ctx.params)
