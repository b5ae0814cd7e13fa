"""Warns of options that a command accepts but ignores.

An ignored option is not an error, because working scripts often pass the same options to several commands.
"""

from collections import Counter
from collections.abc import Iterable

import click
from click.core import ParameterSource

from kvtools.ctl.session import Session, session, warn

__all__ = ["check_global_options", "warn_of_lone_password", "warn_of_options", "warn_of_repeats"]


def warn_of_options(names: Iterable[str | None], reason: str, ctx: click.Context | None = None) -> None:
    """Warn of each of these parameters that was typed.  ``reason`` completes "is ignored: it ..."."""
    ctx = ctx or click.get_current_context()
    typed = {name for name in names if name and ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE}
    for param in ctx.command.params:
        if param.name in typed:
            warn(f"{max(param.opts, key=len)} is ignored: it {reason}")


def warn_of_lone_password(user: str | None, password: str | None, option_prefix: str = "--") -> None:
    if password and not user:
        warn(f"{option_prefix}password is ignored: it needs {option_prefix}user")


def check_global_options(ctx: click.Context) -> None:
    """Check a command from standard input, which can't have its own cluster, user or output format.

    Raises: click.UsageError: The line names other endpoints or another user than kvctl's command line.
    """
    line, reason = ctx.ensure_object(Session), "belongs on kvctl's own command line"
    if line.endpoints and not _addresses(line) & _addresses(session()):
        raise click.UsageError(f"--endpoints {reason}")
    if line.user and line.user.partition(":")[0] != (session().user or "").partition(":")[0]:
        raise click.UsageError(f"--user {reason}")
    warn_of_options((param.name for param in ctx.command.params if not param.expose_value), reason, ctx)


def _addresses(options: Session) -> set[str]:
    return {endpoint.rpartition("://")[2] for endpoint in options.endpoint_list}


def warn_of_repeats(ctx: click.Context, args: list[str]) -> None:
    """Warn of a repeated prefix or list option.  Only its last value counts, which surprises people."""
    if ctx.resilient_parsing:
        return
    _, _, typed = ctx.command.make_parser(ctx).parse_args(list(args))
    for param, count in Counter(typed).items():
        if count > 1 and isinstance(param, click.Option) and not (param.multiple or param.is_flag):
            if "[," in (param.metavar or ""):
                warn(f"only the last {param.opts[0]} counts; put commas between several values")
            elif "--prefix" in param.opts:
                warn("only the last --prefix counts")
