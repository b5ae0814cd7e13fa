"""Refuses options that a command would accept and then not use."""

from collections import Counter
from collections.abc import Iterable

import click
from click.core import ParameterSource

__all__ = ["refuse_global_options", "refuse_options", "refuse_repeats"]


def refuse_options(names: Iterable[str | None], reason: str, ctx: click.Context | None = None) -> None:
    """Fail if one of these parameters was typed.  ``reason`` continues a sentence about it."""
    ctx = ctx or click.get_current_context()
    typed = {name for name in names if name and ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE}
    for param in ctx.command.params:
        if param.name in typed:
            raise click.UsageError(f"{max(param.opts, key=len)} {reason}")


def refuse_global_options(ctx: click.Context) -> None:
    """For a command on a line of standard input, which can't have its own cluster, user or output."""
    names = (param.name for param in ctx.command.params if not param.expose_value)
    refuse_options(names, "belongs on kvctl's own command line", ctx)


def refuse_repeats(ctx: click.Context, args: list[str]) -> None:
    """An option's last value counts.  But with a prefix or a list, people expect all values to count."""
    _, _, typed = ctx.command.make_parser(ctx).parse_args(list(args))
    for param, count in Counter(typed).items():
        if count > 1 and isinstance(param, click.Option) and not (param.multiple or param.is_flag):
            if "[," in (param.metavar or ""):
                raise click.UsageError(f"give {param.opts[0]} once, with commas between its values", ctx)
            if "--prefix" in param.opts:
                raise click.UsageError("this command takes only one --prefix", ctx)
