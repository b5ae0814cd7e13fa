"""migrate, migrate status, migrate switch.

`migrate` runs the follower: the process that copies a source into this cluster, and keeps the copy up to
date.  The switch fences the source (blocks its writes), and lets this cluster take over.  See
`kvtools.migrate`.
"""

import asyncio
import json
import logging
import signal
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.follow.errors import FollowError
from kvclient.errors import KvClientError
from kvclient.tokens import Credentials
from kvnode.pb.follow_pb2 import FollowState, FollowStatusResponse

from kvtools.ctl.commands import LazyGroup
from kvtools.ctl.options import global_options
from kvtools.ctl.session import CommandFailedError, ask_password, session, warn
from kvtools.ctl.unused import warn_of_lone_password, warn_of_options
from kvtools.ctl.values import DURATION
from kvtools.output.log_lines import stderr_handler
from kvtools.output.stdout import echo, write_line

if TYPE_CHECKING:
    from kvtools.migrate.follower import Follower

__all__ = ["migrate"]

T = TypeVar("T")

#: The minimum for --watch-source.  Servers report TTLs in whole seconds, so a shorter time could miss
#: renewals.
_MIN_WATCH_S = 3
_PROBES_WARNING = (
    "the switch fences the source with an alarm, which fails its health probes.  First turn off its liveness"
    " probe, hooks that remove members, and automatic restores, or rollback may become impossible"
)
_ALARM_ONLY_WARNING = (
    "the source's alarm stops neither renewals of leases nor changes of users.  It is unknown whether"
    " clients are left there.  They would still rely on locks that this cluster grants to others.  Shut the"
    " source down, or look for them with `kvctl migrate switch --watch-source 1m`"
)


def _source_option(name: str, metavar: str, text: str) -> click.Option:
    variable = "KVCTL_" + name.upper().replace("-", "_")
    return click.Option([f"--{name}", name.replace("-", "_")], metavar=metavar, envvar=variable, help=text)


def _follow(**params: Any) -> None:
    context = click.get_current_context()
    warn_of_lone_password(params["from_user"], params["from_password"], "--from-")
    if context.invoked_subcommand is not None:
        follower_options = "pass_on", "max_pause", "scratch_dir", "replace_copy_at", "old_password"
        warn_of_options(follower_options, f"is for the replicator, not for {context.invoked_subcommand}")
        return
    warn_of_lone_password(session().user, session().password)
    if not params["from"]:
        raise click.UsageError("give the source's endpoints with --from, or the command status or switch")
    from kvtools.migrate.follower import Follower

    credentials = _credentials(params["from_user"], params["from_password"])
    if credentials is not None:
        session().default_to(credentials)  # the target gets a copy of the source's users
    logger = logging.getLogger("kvtools.migrate")
    logger.handlers = [stderr_handler()]
    logger.propagate = False
    logger.setLevel(logging.INFO)

    async def follow(target: Client) -> None:
        target.tokens.old_password = params["old_password"]
        async with _source(params, credentials) as source:
            follower = Follower(
                source,
                target,
                passes_on=params["pass_on"],
                scratch=params["scratch_dir"],
                max_pause_s=params["max_pause"],
                replaces_at=params["replace_copy_at"] or 0,
            )
            await _run_until_signal(follower, source)

    _run(follow)


async def _follow_then_watch_source(follower: "Follower", source: Client) -> None:
    """Run until the switch.  If only an alarm fences the source, then look for clients left there."""
    from kvtools.migrate.fence import has_native_fence
    from kvtools.migrate.stragglers import find_stragglers, renewal_period_s

    _print_switched(state := await follower.run())
    try:
        if state.was_forced or await has_native_fence(source):
            return
        warn(_ALARM_ONLY_WARNING)
        if duration_s := await renewal_period_s(source):
            echo(f"Watching the source's leases for {duration_s:g} s.", err=True)
            if problem := await find_stragglers(source, duration_s):
                warn(problem)
    except (FollowError, KvClientError) as error:
        warn(f"it is unknown whether clients are left at the source: {error}")


async def _run_until_signal(follower: "Follower", source: Client) -> None:
    """Run the follower.

    On a signal, let it finish forwarded calls and a running switch.  A second signal cancels it at once.
    """
    signals: asyncio.Queue[int] = asyncio.Queue()
    received_signal = 0
    for number in (signal.SIGTERM, signal.SIGINT):
        if signal.getsignal(number) is not signal.SIG_IGN:
            asyncio.get_running_loop().add_signal_handler(number, signals.put_nowait, number)

    async def stop() -> None:
        nonlocal received_signal
        received_signal = await signals.get()
        asyncio.get_running_loop().add_signal_handler(received_signal, running.cancel)
        await follower.leave()
        running.cancel()

    running = asyncio.create_task(_follow_then_watch_source(follower, source))
    stopping = asyncio.create_task(stop())
    await asyncio.wait([running])
    stopping.cancel()
    if not running.cancelled():
        running.result()
    elif received_signal == signal.SIGINT:
        raise click.Abort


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
        _source_option("old-password", "PASSWORD", "The copy's password, if the source's has changed."),
        click.Option(
            ["--pass-on/--no-pass-on"],
            default=True,
            help="Forward clients' writes to the source, and keep linearizable reads as fresh as the"
            " source's.  [default: yes]",
        ),
        click.Option(
            ["--max-pause"],
            type=DURATION,
            default="5s",
            show_default=True,
            help="Refuse a switchover that would stop writes for longer.",
        ),
        click.Option(
            ["--scratch-dir"],
            type=click.Path(exists=True, file_okay=False, path_type=Path),
            help="Directory for a temporary copy of the source's snapshot.",
        ),
        click.Option(
            ["--replace-copy-at"],
            type=click.IntRange(1, 2**63 - 1),
            metavar="REVISION",
            envvar="KVCTL_REPLACE_COPY_AT",
            help="If the cluster's copy is at this revision, replace it although the source can't be"
            " verified to be the same.  Keys that the source lacks are lost.",
        ),
        *global_options(has_environment=False),
    ],
    help="Follow a running etcd or kvcluster, and switch over from it.\n\n"
    "With --from, kvctl runs the replicator.  It copies that source into the new cluster at --endpoints (the"
    " initial sync), and then applies the source's changes at the same revisions.  It ends at the switchover."
    "  The options that begin with --from can also be set in the environment,"
    " as KVCTL_FROM, KVCTL_FROM_PASSWORD and so on.",
)


@migrate.command("status")
def status() -> None:
    """Show whether the cluster follows a source, and its lag."""
    response = _run(control.status)
    state = response.state
    if not session().is_plain:
        write_line(json.dumps(_fields(response)))
        return
    if state.phase == FollowState.NONE:
        write_line("This cluster follows no source.")
    elif state.phase == FollowState.SWITCHED:
        write_line(f"{_switched_text(state)}  {_past_move_text(state)}")
    else:
        _print_following(response)
    if state.fenced_by:
        write_line(f"Writes: refused, because this cluster was switched to {state.replaced_by}")
    if response.problem:
        write_line(f"Problem: {response.problem}")


def _print_following(response: FollowStatusResponse) -> None:
    state = response.state
    revision = response.header.revision
    doing = "Following" if state.phase == FollowState.FOLLOWING else "Initial sync from"
    write_line(f"{doing} {state.source} at revision {revision}")
    revisions = ("at least " if response.problem else "") + str(response.source_revision - revision)
    seconds = ("" if control.is_lag_known(response) else "at least ") + f"{response.lag_s:.1f}"
    write_line(f"Lag: {revisions} revisions, {seconds} s")
    if state.fence_id:
        write_line(
            "Writes: the source may be fenced, so neither cluster takes writes until a replicator finishes or"
            " reverts the switch"
        )
    elif state.phase == FollowState.FOLLOWING:
        forwarding = "fail until the problem is solved" if response.problem else "forwarded to the source"
        forwards_writes = state.passes_on and not response.is_auth_enabled
        write_line("Writes: " + (forwarding if forwards_writes else "wait for the switch"))
    if state.switch_id:
        write_line("Switch: " + ("interrupted" if response.problem else "under way"))
    elif state.refusal:
        write_line(f"Switch: refused: {state.refusal}")
    if not response.problem:
        _warn_of_probes(response)


def _warn_of_probes(response: FollowStatusResponse) -> None:
    """Warn if fencing the source will need an alarm, which fails its health probes.

    ``spares_probes`` means that the source can be fenced without an alarm.
    """
    if response.state.phase == FollowState.FOLLOWING and not response.spares_probes:
        warn(_PROBES_WARNING)


@migrate.command("switch")
@click.option(
    "--force",
    is_flag=True,
    help="Fail over at once from a source that is gone.  What hasn't arrived is lost, and the source is not"
    " fenced.",
)
@click.option("--skip-hash-check", is_flag=True, help="Don't compare HashKV of both sides.")
@click.option("--timeout", type=DURATION, default="5m", show_default=True, help="Give up after this time.")
@click.option(
    "--watch-source",
    type=DURATION,
    help="After this or an earlier switchover, watch the source for this long.  Fail if clients still"
    " renew leases or change users there.",
)
def switch(force: bool, skip_hash_check: bool, timeout: float, watch_source: float | None) -> None:
    """Stop the source's writes, compare both sides, and switch over to this cluster."""
    if watch_source is not None and (force or watch_source < _MIN_WATCH_S):
        raise click.UsageError(f"--watch-source needs at least {_MIN_WATCH_S}s, and a switch without --force")
    parent = click.get_current_context().parent
    source_options = parent.params if parent else {}

    async def take_over(client: Client) -> None:
        before = await control.status(client)
        users_changed = False
        if before.state.phase == FollowState.SWITCHED:
            users_changed = await _repeat_switch(before, source_options, force=force)
        elif force:
            state = await control.force_switch(client)
            _print_forced(before, state)
            await _warn_of_reused_revisions(client, state)
        else:
            _warn_of_probes(before)
            _print_switched(await control.switch(client, timeout_s=timeout, skips_hash=skip_hash_check))
            if not before.spares_probes:
                warn(_ALARM_ONLY_WARNING)
        if watch_source:
            await _watch_source(before.state, source_options, watch_source)
        if users_changed:
            raise FollowError(
                "this cluster has taken over, but users or roles were changed at the source afterwards."
                "  Make the same changes here, and shut the source down"
            )

    _run(take_over)


async def _watch_source(state: FollowState, params: dict[str, Any], duration_s: float) -> None:
    from kvtools.migrate.stragglers import find_stragglers

    try:
        async with _former_source(state, params) as source:
            problem = await find_stragglers(source, duration_s)
    except (FollowError, KvClientError) as error:
        problem = f"it is unknown whether clients are left at the source: {error}"
    if problem:
        raise FollowError(f"this cluster has taken over, but {problem}")
    echo(f"For {duration_s:g} s, the source showed no renewal and no change of users.", err=True)


async def _repeat_switch(status: FollowStatusResponse, params: dict[str, Any], *, force: bool) -> bool:
    """Handle `switch` on a cluster that has switched already.

    A script may retry after a timeout, but a person may also want a new migration.  It counts as a retry if
    the source is still fenced and unchanged.

    Return whether the source's users have changed since the switch.
    """
    from kvtools.migrate.fence import has_native_fence
    from kvtools.migrate.proof import check_finished_move, has_missed_users

    state = status.state
    if force:
        past = f"{_switched_text(state)}  {_past_move_text(state)}"
        write_line(past if session().is_plain else json.dumps(_state_fields(state)))
        return False
    refusal = (
        f"this cluster has switched already, at revision {state.switched_revision}.  {_past_move_text(state)}"
    )
    try:
        async with _former_source(state, params) as source:
            await check_finished_move(source, state)
            users_changed = await has_missed_users(source, status)
            if not await has_native_fence(source):
                warn(_ALARM_ONLY_WARNING)
    except FollowError as error:
        raise FollowError(f"{refusal}  Another move needs a new cluster ({error})") from None
    except (KvClientError, click.UsageError) as error:
        raise FollowError(
            f"{refusal}  It is unknown whether the source is still fenced ({error}).  If it runs, give the"
            " replicator's --from options before `switch`"
        ) from None
    _print_switched(state)
    return users_changed


def _former_source(state: FollowState, params: dict[str, Any]) -> Client:
    """Return a client of the source from which the cluster has taken over.

    Without --from options, use this cluster's credentials, because its users were copied from the source.
    """
    endpoints = params["from"] or state.source
    credentials = _credentials(params["from_user"], params["from_password"])
    if endpoints.startswith("http:") or credentials or params["from_cacert"] or params["from_cert"]:
        return _source(params | {"from": endpoints}, credentials or session().credentials())
    return session().client_of(*endpoints.split(","))


def _print_forced(before: FollowStatusResponse, state: FollowState) -> None:
    warn("it is unknown whether the source still runs, or whether another standby has taken over too")
    source_revision = max(before.source_revision, state.switched_revision)
    if not session().is_plain:
        revisions = {"revision": state.switched_revision, "source_revision": source_revision}
        write_line(json.dumps(_fields(before) | _state_fields(state) | revisions))
        return
    _print_switched(state)
    age = f"It has all that the source had {before.lag_s:.1f} s ago."
    if not control.is_lag_known(before):
        age = f"The age of its data is unknown, but at least {before.lag_s:.1f} s."
    write_line(f"{age}  The source was last seen at revision {source_revision}, and may have changed since.")
    if before.problem:
        write_line(f"Before the switch: {before.problem}")


async def _warn_of_reused_revisions(client: Client, state: FollowState) -> None:
    from kvnode.mvcc.revision import REVISION_MARGIN

    with suppress(KvClientError):  # the switch itself has succeeded
        if (await control.status(client)).header.revision - state.switched_revision < REVISION_MARGIN:
            warn(
                "a member is too old or holds the feature level, so the revisions of lost writes are used"
                " again.  Restart the clients, or they may miss changes"
            )


def _run(work: Callable[[Client], Awaitable[T]]) -> T:
    session().require_format("migrate", ("simple", "json"))
    try:
        return session().run(work)
    except FollowError as error:
        raise CommandFailedError(str(error)) from None


def _print_switched(state: FollowState) -> None:
    if not session().is_plain:
        write_line(json.dumps(_state_fields(state)))
    else:
        forced_text = "may or may not be fenced" if state.fence_id else "was not fenced"
        source = forced_text if state.was_forced else "takes no more writes of keys"
        write_line(f"{_switched_text(state)}  The source {source}.")
    sys.stdout.flush()  # the command may go on to watch the source


def _switched_text(state: FollowState) -> str:
    if state.was_forced:
        return f"Switched by force at revision {state.switched_revision}."
    return f"Switched at revision {state.switched_revision}, after a pause of {state.pause_ms} ms."


def _past_move_text(state: FollowState) -> str:
    """Say when the cluster stopped following.  It doesn't know the source's state since then."""
    since = f"{datetime.fromtimestamp(state.synced_ms // 1000, UTC):%FT%TZ}" if state.synced_ms else "then"
    return f"It has not followed {state.source} since {since}."


def _state_fields(state: FollowState) -> dict[str, object]:
    return {
        "phase": FollowState.Phase.Name(state.phase).lower(),
        "source": state.source,
        "is_switching": bool(state.switch_id),
        "refusal": state.refusal,
        "switched_revision": state.switched_revision,
        "was_forced": state.was_forced,
        "pause_ms": state.pause_ms,
        # True if the source's history was not proven to continue the copy's.
        "other_history": control.has_verdict(state),
        "source_may_be_stopped": bool(state.fence_id),
        "replaced_by": state.replaced_by,
    }


def _fields(response: FollowStatusResponse) -> dict[str, object]:
    return _state_fields(response.state) | {
        "revision": response.header.revision,
        "source_revision": response.source_revision,
        "lag_s": round(response.lag_s, 3),
        "is_lag_known": control.is_lag_known(response),
        "has_follower": response.has_follower,
        "problem": response.problem,
    }


def _credentials(user: str | None, password: str | None) -> Credentials | None:
    if not user:
        return None
    if password:
        return Credentials(user, password)
    name, separator, password = user.partition(":")
    return Credentials(name, password if separator else ask_password("Source Password: "))


def _source(params: dict[str, Any], credentials: Credentials | None) -> Client:
    options = session()
    try:
        tls = options.tls(params["from_cacert"], params["from_cert"], params["from_key"])
        return Client(
            params["from"],
            tls=tls,
            credentials=credentials,
            timeout_s=options.command_timeout_s or 5.0,
            connecting=options.connecting(),
        )
    except ValueError as error:
        raise click.UsageError(f"--from: {error}") from None
