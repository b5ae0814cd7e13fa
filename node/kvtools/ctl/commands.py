"""Commands and groups for click that read their arguments as etcdctl does."""

from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Any, Final

import click

from kvtools.ctl.empty_values import refuse_empty_values
from kvtools.ctl.options import global_options
from kvtools.ctl.session import Session
from kvtools.ctl.unused import warn_of_lone_password, warn_of_repeats

__all__ = ["KvctlCommand", "LazyGroup", "UnknownCommandError", "load_command", "without_truth_values"]


class KvctlCommand(click.Command):
    """A command that also takes the global options, and booleans as ``--flag=true``."""

    def __init__(
        self, name: str | None, params: list[click.Parameter] | None = None, **settings: Any
    ) -> None:
        self._own_params = list(params or [])
        super().__init__(name, params=[*self._own_params, *global_options(has_environment=False)], **settings)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        args = without_truth_values(self.params, args)
        try:
            warn_of_repeats(ctx, args)
            refuse_empty_values(ctx, args)
            return super().parse_args(ctx, list(args))
        except click.NoSuchOption as error:
            if not error.option_name.startswith("--"):
                given = next(argument for argument in args if argument.startswith(error.option_name))
                text = f"No such option '{given}'. If it is a value, put a double dash before it: -- {given}"
                raise click.NoSuchOption(given, text, ctx=ctx) from None
            raise

    def invoke(self, ctx: click.Context) -> Any:
        options = ctx.ensure_object(Session)
        warn_of_lone_password(options.user, options.password)
        return super().invoke(ctx)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        records = [
            record
            for param in self._own_params
            if isinstance(param, click.Option) and (record := param.get_help_record(ctx))
        ]
        help_option = self.get_help_option(ctx)
        if help_option is not None and (record := help_option.get_help_record(ctx)):
            records.append(record)
        with formatter.section("Options"):
            formatter.write_dl(records)
        formatter.write_paragraph()
        formatter.write_text("The global options (see kvctl --help) also work here.")


def without_truth_values(params: Sequence[click.Parameter], args: list[str]) -> list[str]:
    """Replace ``--flag=true`` with ``--flag``, and ``--flag=false`` with its opposite, up to a ``--``."""
    flags = {
        name: param
        for param in params
        if isinstance(param, click.Option) and param.is_flag
        for name in param.opts
    }
    result: list[str] = []
    for position, argument in enumerate(args):
        if argument == "--":
            return result + args[position:]
        name, separator, value = argument.partition("=")
        if name in flags and separator and value.lower() in ("true", "false", "t", "f", "1", "0"):
            if value.lower() in ("true", "t", "1"):
                result.append(name)
            else:
                # A flag without an opposite is off if it is missing.
                result = [earlier for earlier in result if earlier not in flags[name].opts]
                result += flags[name].secondary_opts[:1]
        else:
            result.append(argument)
    return result


class UnknownCommandError(click.UsageError):
    """No command, or more than one, begins with the given name."""


class LazyGroup(click.Group):
    """A group that imports a command only when it is called or its help is shown."""

    command_class = KvctlCommand

    def __init__(
        self,
        name: str,
        lazy: dict[str, tuple[str, str]] | None = None,
        sections: Mapping[str, Sequence[str]] | None = None,
        **settings: Any,
    ) -> None:
        """
        Args:
            lazy: Maps a command's name to its ``module:attribute`` and one line of help.
            sections: The titles in the help, with the names of their commands.
        """
        super().__init__(name, **settings)
        self.lazy_commands = lazy or {}
        self._sections = sections or {}

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted({*self.lazy_commands, *super().list_commands(ctx)})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self.lazy_commands:
            return super().get_command(ctx, cmd_name)
        return load_command(self.lazy_commands[cmd_name][0])

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        args = without_truth_values(self.params, args)
        warn_of_repeats(ctx, args)
        refuse_empty_values(ctx, args)
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find a command by its name or by an unambiguous prefix."""
        names = self.list_commands(ctx)
        typed_name = args[0]
        matches = (
            [typed_name] if typed_name in names else [name for name in names if name.startswith(typed_name)]
        )
        if matches == ["role", "rollback"]:  # In existing scripts, these abbreviations mean `role`.
            matches = ["role"]
        if len(matches) != 1:
            if ctx.resilient_parsing:  # A shell asks for completions, and would show the traceback.
                return None, None, args[1:]
            suggestions = matches or _close_names(typed_name, names)
            text = f'unknown command "{typed_name}" for "{ctx.command_path}"'
            if suggestions:
                text += "\n\nDid you mean this?\n\t" + "\n\t".join(suggestions) + "\n"
            raise UnknownCommandError(text, ctx)
        return matches[0], self.get_command(ctx, matches[0]), args[1:]

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        # List the commands first.  Below the many options, they would scroll off the screen.
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        texts = {}
        for name in self.list_commands(ctx):
            if name in self.lazy_commands:
                texts[name] = self.lazy_commands[name][1]
            elif (command := self.get_command(ctx, name)) is not None:
                texts[name] = command.get_short_help_str(80)
        width = max(map(len, texts), default=0)
        rest = [name for name in texts if not any(name in names for names in self._sections.values())]
        for title, names in {
            **self._sections,
            "Other commands" if self._sections else "Commands": rest,
        }.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), texts[name]) for name in names])


def load_command(import_path: str) -> click.Command:
    """Import a command from its ``module:attribute``."""
    module, _, attribute = import_path.partition(":")
    command = getattr(import_module(f"kvtools.ctl.{module}"), attribute)
    if not isinstance(command, click.Command):
        raise TypeError(f"{import_path} is not a command")
    return command


#: Names of these commands in other stores and in shells.
_OTHER_NAMES: Final = {
    **dict.fromkeys(("delete", "remove", "rm"), "del"),
    **dict.fromkeys(("list", "ls", "read"), "get"),
    **dict.fromkeys(("set", "write"), "put"),
    "health": "status",
}


def _close_names(name: str, names: Sequence[str]) -> list[str]:
    import difflib  # needed only if a command is misspelt

    if _OTHER_NAMES.get(name) in names:
        return [_OTHER_NAMES[name]]
    return difflib.get_close_matches(name, names)
