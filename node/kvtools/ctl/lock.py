"""lock, elect: hold a lock or leadership until interrupted."""

import asyncio
import contextlib
import signal
from collections.abc import AsyncIterator, Coroutine, Sequence
from contextlib import aclosing, asynccontextmanager
from itertools import takewhile
from typing import Any, Final

import click
from kvclient._recipes.election import Election
from kvclient._recipes.lock import Mutex
from kvclient._recipes.session import Session
from kvclient._services.client import Client
from kvclient.errors import KvClientError
from kvnode.pb import rpc_pb2

from kvtools.ctl.commands import KvctlCommand
from kvtools.ctl.descendants import Descendants
from kvtools.ctl.session import CommandFailedError, say, session, warn
from kvtools.ctl.session import Session as Options
from kvtools.ctl.user_commands import running
from kvtools.output.printer import RangeView
from kvtools.output.stdout import echo, flush

__all__ = ["elect", "lock"]

_LOST: Final = "the lock was lost while the command ran, so somebody else may have held it"
_POLL_S: Final = 0.1


class _LockCommand(KvctlCommand):
    """Refuses an option that was probably meant for COMMAND, but that kvctl would parse.

    In ``etcdctl lock NAME make --debug``, etcdctl takes ``--debug`` for itself.  Scripts rely on that, so
    under its name this only warns.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        words = [] if ctx.resilient_parsing else self._after_program(args)
        options = [word for word in takewhile("--".__ne__, words) if word.startswith("-") and word != "-"]
        advice = "to forward it, put a double dash before the command: lock NAME -- COMMAND"
        if asks_help := [word for word in options if word in ctx.help_option_names]:
            # The help would end kvctl with status 0, without running COMMAND.
            raise click.UsageError(f"{asks_help[0]} would go to kvctl, not to the command; {advice}", ctx)
        if options or "--" in words:
            # Name the option without its value, which may be a password.
            first = [*options, "--"][0]
            name = first.partition("=")[0] if first.startswith("--") else first[:2]
            if not ctx.ensure_object(Options).etcd_name:
                raise click.UsageError(f"{name} would go to kvctl, not to the command; {advice}", ctx)
            warn(f"{name} goes to kvctl, not to the command; {advice}")
        return super().parse_args(ctx, args)

    def _after_program(self, args: list[str]) -> list[str]:
        """Return the words after COMMAND; none if a double dash comes before it."""
        with_value = {
            name
            for param in self.params
            if isinstance(param, click.Option) and not param.is_flag
            for name in param.opts
        }
        words = iter(args)
        has_name = False
        for word in takewhile("--".__ne__, words):
            if word in with_value:
                next(words, None)
            elif not word.startswith("-"):
                if has_name:
                    return list(words)
                has_name = True
        return []


@click.command("lock", cls=_LockCommand)
@click.argument("lock_name", metavar="NAME")
@click.argument("program", nargs=-1, type=click.UNPROCESSED, metavar="[COMMAND [ARGUMENT]...]")
@click.option(
    "--ttl",
    "ttl_s",
    type=int,
    default=10,
    show_default=True,
    help="Seconds that the lock survives if kvctl dies.",
)
def lock(lock_name: str, program: tuple[str, ...], ttl_s: int) -> None:
    """Acquire the lock NAME, and hold it while COMMAND runs or until you press Ctrl-C.

    COMMAND gets the lock's key and revision in the environment variables ETCD_LOCK_KEY and
    ETCD_LOCK_REV.  kvctl forwards SIGTERM to COMMAND, and exits with its exit code, or with 128 plus
    the number of the signal that ended it.  If COMMAND has options, put a double dash before it:

    \b
      kvctl lock backups -- tar -cf backup.tar data

    After a signal, the lock is released only when the processes that COMMAND has started have ended too.
    If the lock is lost, kvctl sends SIGTERM to all of them, waits for them, and exits with 1.
    If kvctl is killed, COMMAND gets SIGTERM, and on Linux so do the processes below it.
    """
    session().run(lambda client: _hold(client, lock_name, program, ttl_s))


async def _hold(client: Client, name: str, program: Sequence[str], ttl_s: int) -> None:
    # The end of the session releases the lock.
    async with _signals() as stopped, Session(client, ttl_s=ttl_s) as lease_session:
        lost = asyncio.Event()
        mutex = Mutex(lease_session, name, on_lost=lost.set)
        say(f"Waiting for the lock {name}.")
        await _run_unless_stopped(stopped, mutex.lock(), "interrupted while waiting for the lock")
        if program:
            await _run(program, mutex, stopped, lost)
            return
        response = await client.range(mutex.key)
        if not response.kvs:
            raise CommandFailedError("lock lost on init")
        response.kvs[0].value = b""  # scripts expect what etcdctl prints
        _show(response)
        say("The lock is held. Press Ctrl-C to release it.")
        await _run_unless_stopped(lost, stopped.wait(), "session expired")


async def _run(program: Sequence[str], mutex: Mutex, stopped: asyncio.Event, lost: asyncio.Event) -> None:
    variables = {
        "ETCD_LOCK_KEY": mutex.key.decode("utf-8", "surrogateescape"),
        "ETCD_LOCK_REV": str(mutex.revision),
    }
    terminating = asyncio.Event()
    # Installed before COMMAND starts, so that no signal is lost.  SIGINT is not passed on, because a terminal
    # sends it to COMMAND too.
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGTERM, terminating.set)
    async with running(program, variables) as process:
        descendants = Descendants(process.pid, b"ETCD_LOCK_KEY=" + mutex.key)

        def forward() -> None:
            """Signal only the command at first, which may want to stop its own processes in order."""
            terminating.set()
            descendants.running()  # They are easier to find while their parent lives.
            with contextlib.suppress(ProcessLookupError):  # COMMAND may have ended just now.
                process.terminate()

        loop.add_signal_handler(signal.SIGTERM, forward)
        if terminating.is_set() or stopped.is_set():
            forward()
        try:
            await _run_unless_stopped(lost, process.wait(), _LOST)
        except CommandFailedError:
            echo(f"The lock is lost. Sending SIGTERM to {program[0]}.", err=True)
            forward()
            descendants.terminate()  # A shell handles a signal only after its current step.
        code = await process.wait()
    # A command that ends by itself may leave a service behind on purpose.
    if code < 0 or stopped.is_set() or terminating.is_set():
        # A script's background jobs ignore SIGINT, so no further Ctrl-C would end this wait.
        loop.add_signal_handler(signal.SIGINT, terminating.set)
        await _outlast(descendants, terminating, lost)
    with contextlib.suppress(KvClientError):  # If the check fails, rely on the lease's last renewal.
        if not await mutex.owned():
            raise CommandFailedError(_LOST)
    if code < 0:
        raise CommandFailedError(f"signal: {signal.Signals(-code).name}", exit_code=128 - code)
    if code:
        raise CommandFailedError(f"exit status {code}", exit_code=code)


async def _outlast(descendants: Descendants, *reasons_to_end: asyncio.Event) -> None:
    if left := descendants.running():
        ids = ", ".join(map(str, sorted(left)))
        hint = "" if any(reason.is_set() for reason in reasons_to_end) else " Ctrl-C sends them SIGTERM."
        echo(f"Waiting for the command's processes: {ids}.{hint}", err=True)
    has_terminated = False
    while descendants.running():
        if not has_terminated and any(reason.is_set() for reason in reasons_to_end):
            descendants.terminate()  # Only once, because later processes may belong to a cleanup.
            has_terminated = True
        await asyncio.sleep(_POLL_S)


@click.command("elect", cls=KvctlCommand)
@click.argument("lock_name", metavar="NAME")
@click.argument("proposal", required=False)
@click.option("-l", "--listen", is_flag=True, help="Only print the leaders.")
def elect(lock_name: str, proposal: str | None, listen: bool) -> None:
    """Take part in the election NAME with the value PROPOSAL, and lead until you press Ctrl-C.

    With -l, print the proposal of each leader instead.
    """
    if proposal is None and not listen:
        raise click.UsageError("no proposal argument but -l not set")
    if proposal is not None and listen:
        raise click.UsageError("proposal given but -l is set")
    if proposal is None:
        session().run(lambda client: _observe(client, lock_name))
    else:
        session().run(lambda client: _campaign(client, lock_name, proposal))


async def _campaign(client: Client, name: str, proposal: str) -> None:
    async with _signals() as stopped, Session(client) as lease_session:
        lost = asyncio.Event()
        election = Election(lease_session, name, on_lost=lost.set)
        say(f"Waiting to be elected as the leader of {name}.")
        await _run_unless_stopped(
            stopped, election.campaign(proposal), "interrupted while waiting to be elected"
        )
        _show(await client.range(election.key))
        say("Elected. Press Ctrl-C to resign.")
        await _run_unless_stopped(lost, stopped.wait(), "elect: session expired")
        await election.resign()


async def _observe(client: Client, name: str) -> None:
    async def follow() -> None:
        # Observing needs no lease, so the session is not started.
        async with aclosing(Election(Session(client), name).observe()) as leaders:
            async for leader in leaders:
                _show(leader)

    async with _signals() as stopped:
        following = asyncio.create_task(follow())
        stopping = asyncio.create_task(stopped.wait())
        await asyncio.wait({following, stopping}, return_when=asyncio.FIRST_COMPLETED)
        stopping.cancel()
        if not stopped.is_set():
            await following
            raise CommandFailedError("elect: observer lost")
        following.cancel()
        await asyncio.gather(following, stopping, return_exceptions=True)


@asynccontextmanager
async def _signals() -> AsyncIterator[asyncio.Event]:
    """Yield an event that SIGINT and SIGTERM set, so that the lock is released before the process ends."""
    stopped = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stopped.set)
    try:
        yield stopped
    finally:
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.remove_signal_handler(number)


async def _run_unless_stopped(stopped: asyncio.Event, work: Coroutine[Any, Any, object], text: str) -> None:
    """Run ``work``.  If ``stopped`` is set first, cancel it and fail with ``text``."""
    working = asyncio.create_task(work)
    stopping = asyncio.create_task(stopped.wait())
    try:
        await asyncio.wait({working, stopping}, return_when=asyncio.FIRST_COMPLETED)
        if not working.done():
            raise CommandFailedError(text)
        await working
    finally:
        working.cancel()
        stopping.cancel()
        await asyncio.gather(working, stopping, return_exceptions=True)


def _show(response: rpc_pb2.RangeResponse) -> None:
    session().printer().range(response, RangeView())
    flush()
