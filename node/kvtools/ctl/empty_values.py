"""Refuses empty values.  They usually come from a shell variable that isn't set.

The default that would apply instead may be another cluster, no TLS, or all keys.
"""

from collections.abc import Callable
from typing import Any, Final, TypeVar

import click

from kvtools.ctl.session import Session

__all__ = ["all_keys_option", "chosen_key", "refuse_empty_values"]

F = TypeVar("F", bound=Callable[..., Any])

#: etcdctl refuses these too.  Under its name, all others keep its meaning.
_ALWAYS_REFUSED: Final = ("endpoints", "ca_file", "cert_file", "key_file")
#: The arguments that name a place.  Others, such as a value or the prefix of a read, may be empty.
_PLACES: Final = ("url", "lock_name")


def refuse_empty_values(ctx: click.Context, args: list[str]) -> None:
    if ctx.resilient_parsing:
        return
    options = ctx.find_object(Session)
    typed, _, params = ctx.command.make_parser(ctx).parse_args(list(args))
    for param in params:
        name, value = param.name or "", typed.get(param.name or "")
        is_checked = isinstance(param, click.Option) or name in _PLACES
        if not is_checked or (options and options.etcd_name and name not in _ALWAYS_REFUSED):
            continue
        for text in value if isinstance(value, list) else [value]:
            if text == "" or (name == "endpoints" and not str(text).strip(", \t")):
                shown = max(param.opts, key=len) if isinstance(param, click.Option) else param.metavar
                raise click.UsageError(f"{shown or name.upper()} is empty. Is a variable not set?", ctx)


def all_keys_option(argument: str) -> Callable[[F], F]:
    return click.option("--all", "is_all", is_flag=True, help=f"Select all keys, instead of {argument}.")


def chosen_key(argument: str, key: str | None, *, is_all: bool, needs_all: bool) -> str:
    """Return a command's key or prefix, or "" for ``--all``.  With ``needs_all``, it may not be empty."""
    if is_all and key is not None:
        raise click.UsageError(f"--all can't be used with {argument}")
    if key is None and not is_all:
        raise click.UsageError(f"Missing argument '{argument}'.")
    if key == "" and needs_all:
        raise click.UsageError(f"an empty {argument} selects all keys. If you mean that, use --all instead")
    return key or ""
