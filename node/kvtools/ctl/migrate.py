"""migrate, migrate status, migrate switch."""

import asyncio
import json
import logging
import signal
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, TypeVar

import click
from kvclient.client import Client
from kvclient.follow import control
from kvclient.follow.errors import FollowError
from kvclient.output.printer import UnsupportedFormatError
from kvclient.output.stdout import write_line
from kvclient.tokens import Credentials
from kvnode.pb.follow_pb2 import FollowState, FollowStatusResponse

from kvtools.ctl.app import LazyGroup, global_options
from kvtools.ctl.session import CommandFailedError, ask_password, session
from kvtools.ctl.values import DURATION

__all__ = ["migrate"]

T = TypeVar("T")


def _source_option(name: str, metavar: str, text: str) -> click.Option:
    variable = "KVCTL_" + name.upper().replace("-", "_")
    return click.Option([f"--{name}", name.replace("-", "_")], metavar=metavar, envvar=variable, help=text)


def _follow(**params: Any) -> None:
    context = click.get_current_context()
    if context.invoked_subcommand is not None:
        return
    if not params["from"]:
        raise click.UsageError("give the source's endpoints with --from, or the command status or switch")
    from kvtools.migrate.follower import Follower

    credentials = _credentials(params["from_user"], params["from_password"])
    if credentials is not None:
        session().default_to(credentials)  # the users are copied
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
    logger = logging.getLogger("kvtools.migrate")
    logger.handlers, logger.propagate = [handler], False
    logger.setLevel(logging.INFO)

    async def follow(target: Client) -> FollowState | None:
        async with _source(params, credentials) as source:
            follower = Follower(
                source,
                target,
                passes_on=params["pass_on"],
                scratch=params["scratch_dir"],
                max_pause_s=params["max_pause"],
            )
            stopped = asyncio.Event()
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
            running, stopping = asyncio.create_task(follower.run()), asyncio.create_task(stopped.wait())
            try:
                await asyncio.wait((running, stopping), return_when=asyncio.FIRST_COMPLETED)
                if running.done():
                    return running.result()
                await follower.leave()
                return None
            finally:
                running.cancel()
                stopping.cancel()
                await asyncio.gather(running, stopping, return_exceptions=True)

    if (state := _run(follow)) is not None:
        _print_switched(state)


migrate = LazyGroup(
    "migrate",
    callback=_follow,
    invoke_without_command=True,
    subcommand_metavar="[COMMAND]",
    params=[
        _source_option("from", "URL[,URL...]", "Endpoints of the source, an etcd or a kvcluster."),
        _source_option("from-cacert", "FILE", "CA certificates (PEM) to verify the source with."),
        _source_option("from-cert", "FILE", "Client certificate (PEM) for the source."),
        _source_option("from-key", "FILE", "Private key of --from-cert (PEM)."),
        _source_option("from-user", "NAME[:PASSWORD]", "User with the role root at the source."),
        _source_option("from-password", "PASSWORD", "Password of --from-user."),
        click.Option(
            ["--pass-on/--no-pass-on"],
            default=True,
            help="Pass clients' writes on to the source, and keep linearizable reads as fresh as the"
            " source's.  [default: yes]",
        ),
        click.Option(
            ["--max-pause"],
            type=DURATION,
            default="5s",
            show_default=True,
            help="Refuse a switch that would stop writes for longer.",
        ),
        click.Option(
            ["--scratch-dir"],
            type=click.Path(exists=True, file_okay=False, path_type=Path),
            help="Directory for a temporary copy of the source's snapshot.",
        ),
        *global_options(has_environment=False),
    ],
    help="Follow a running etcd or kvcluster, and take over from it.\n\n"
    "With --from, kvctl fills the new cluster at --endpoints from that source, and applies the source's"
    " changes at the same revisions.  It runs until the switch.  The options that begin with --from can also"
    " be set in the environment, as KVCTL_FROM, KVCTL_FROM_PASSWORD and so on.",
)


@migrate.command("status")
def status() -> None:
    """Show whether the cluster follows a source, and its lag."""
    found = _run(control.status)
    state, revision = found.state, found.header.revision
    if not session().is_plain:
        write_line(json.dumps(_fields(found)))
    elif state.phase == FollowState.NONE:
        write_line("This cluster follows no source.")
        if found.problem:
            write_line(f"Problem: {found.problem}")
    elif state.phase == FollowState.SWITCHED:
        _print_switched(state)
    else:
        doing = "Following" if state.phase == FollowState.FOLLOWING else "Being filled from"
        write_line(f"{doing} {state.source} at revision {revision}")
        write_line(f"Lag: {found.source_revision - revision} revisions, {found.lag_s:.1f} s")
        if state.phase == FollowState.FOLLOWING:
            passes_on = state.passes_on and not found.is_auth_enabled
            write_line("Writes: " + ("passed on to the source" if passes_on else "wait for the switch"))
        for name, text in (
            ("Switch", "under way" if state.switch_id else state.refusal and f"refused: {state.refusal}"),
            ("Problem", found.problem),
        ):
            if text:
                write_line(f"{name}: {text}")


@migrate.command("switch")
@click.option(
    "--force",
    is_flag=True,
    help="Take over at once from a source that is gone.  What hasn't arrived is lost, and the source is not"
    " stopped.",
)
@click.option("--skip-hash-check", is_flag=True, help="Don't compare HashKV of both sides.")
@click.option("--timeout", type=DURATION, default="5m", show_default=True, help="Give up after this time.")
def switch(force: bool, skip_hash_check: bool, timeout: float) -> None:
    """Stop the source's writes, compare both sides, and let this cluster take over."""

    async def forced(client: Client) -> tuple[FollowStatusResponse, FollowState]:
        return await control.status(client), await control.force_switch(client)

    if not force:
        _print_switched(_run(lambda one: control.switch(one, timeout_s=timeout, skips_hash=skip_hash_check)))
        return
    before, state = _run(forced)
    _print_switched(state)
    if before.state.phase == FollowState.FOLLOWING and session().is_plain:
        seen = max(before.source_revision, state.switched_revision)
        write_line(
            f"It has all that the source had {before.lag_s:.1f} s ago.  The source was last seen at revision"
            f" {seen}."
        )


def _run(work: Callable[[Client], Awaitable[T]]) -> T:
    if session().write_out not in (None, "simple", "json"):
        raise UnsupportedFormatError("kvctl migrate has only the output formats simple and json")
    try:
        return session().run(work)
    except FollowError as error:
        raise CommandFailedError(str(error)) from None


def _print_switched(state: FollowState) -> None:
    if not session().is_plain:
        write_line(json.dumps(_state_fields(state)))
    elif state.was_forced:
        write_line(f"Switched by force at revision {state.switched_revision}.  The source was not stopped.")
    else:
        write_line(
            f"Switched at revision {state.switched_revision}, after a pause of {state.pause_ms} ms."
            "  The source takes no more writes."
        )


def _state_fields(state: FollowState) -> dict[str, object]:
    return {
        "phase": FollowState.Phase.Name(state.phase).lower(),
        "source": state.source,
        "is_switching": bool(state.switch_id),
        "refusal": state.refusal,
        "switched_revision": state.switched_revision,
        "was_forced": state.was_forced,
        "pause_ms": state.pause_ms,
    }


def _fields(found: FollowStatusResponse) -> dict[str, object]:
    return _state_fields(found.state) | {
        "revision": found.header.revision,
        "source_revision": found.source_revision,
        "lag_s": round(found.lag_s, 3),
        "has_follower": found.has_follower,
        "problem": found.problem,
    }


def _credentials(user: str | None, password: str | None) -> Credentials | None:
    if not user:
        return None
    if password:
        return Credentials(user, password)
    name, separator, password = user.partition(":")
    return Credentials(name, password if separator else ask_password("Source Password: "))


def _source(params: dict[str, Any], credentials: Credentials | None) -> Client:
    found = session()
    try:
        tls = found.tls(params["from_cacert"], params["from_cert"], params["from_key"])
        return Client(
            params["from"],
            tls=tls,
            credentials=credentials,
            timeout_s=found.command_timeout_s or 5.0,
            connecting=found.connecting(),
        )
    except ValueError as error:
        raise click.UsageError(f"--from: {error}") from None
