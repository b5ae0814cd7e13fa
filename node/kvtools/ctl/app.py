"""The command tree, the global options, and the exit codes."""

import os
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Any, Final

import click
from kvclient.endpoints import DEFAULT_ENDPOINT
from kvclient.output.formats import FORMATS
from kvclient.output.stdout import flush, for_stderr

from kvtools.ctl.session import CommandFailedError, Session, describe, say, warn
from kvtools.ctl.unused import warn_of_lone_password, warn_of_repeats
from kvtools.ctl.values import DURATION, HEX_ID, KEEPALIVE, REVISION

__all__ = [
    "KvctlCommand",
    "LazyGroup",
    "global_options",
    "kvctl",
    "main",
    "run",
    "run_tree",
    "without_truth_values",
]

# The same exit codes as etcdctl's, so that scripts keep working.
EXIT_ERROR: Final = 1
EXIT_BAD_FEATURE: Final = 4
EXIT_IO: Final = 6
EXIT_BAD_ARGUMENTS: Final = 128
_COMPLETION_VARIABLE: Final = "_KVCTL_COMPLETE"
# The exit code of a process ended by Ctrl-C, as in shells.
EXIT_INTERRUPTED: Final = 130


def global_options(*, has_environment: bool) -> list[click.Option]:
    """Return the options that can be given before or after the command's name.

    Options after the name take precedence.  So only those before it read the environment: otherwise a
    variable could override an option that was given before the name.
    """

    def option(*names: str, variable: str, **settings: Any) -> click.Option:
        environment = [f"KVCTL_{variable}", f"ETCDCTL_{variable}"] if has_environment else None
        return click.Option(
            list(names), envvar=environment, expose_value=False, callback=_remember, **settings
        )

    def text(*names: str, variable: str, metavar: str, help: str) -> click.Option:  # noqa: A002
        return option(*names, variable=variable, metavar=metavar, help=help)

    def flag(*names: str, variable: str, help: str) -> click.Option:  # noqa: A002
        # Not False, because a missing option must not override one given in the other place.
        return option(*names, variable=variable, is_flag=True, default=None, help=help)

    def duration(*names: str, variable: str, help: str) -> click.Option:  # noqa: A002
        return option(*names, variable=variable, type=DURATION, help=help)

    return [
        option(
            "--endpoints",
            variable="ENDPOINTS",
            multiple=True,
            metavar="URL[,URL...]",
            help=f"Members to connect to.  [default: {DEFAULT_ENDPOINT}]",
        ),
        text(
            "--user",
            variable="USER",
            metavar="NAME[:PASSWORD]",
            help="User to log in as.  kvctl asks for the password if you don't give one.",
        ),
        text("--password", variable="PASSWORD", metavar="PASSWORD", help="Password of --user."),
        text(
            "--cacert",
            "ca_file",
            variable="CACERT",
            metavar="FILE",
            help="CA certificates (PEM) to verify servers with.",
        ),
        text(
            "--cert",
            "cert_file",
            variable="CERT",
            metavar="FILE",
            help="Client certificate (PEM).",
        ),
        text("--key", "key_file", variable="KEY", metavar="FILE", help="Private key of --cert (PEM)."),
        flag(
            "--insecure-transport/--no-insecure-transport",
            variable="INSECURE_TRANSPORT",
            help="Use no TLS for endpoints without https://.  [default: yes, if there are no TLS files]",
        ),
        flag(
            "--insecure-skip-tls-verify/--no-insecure-skip-tls-verify",
            "skips_verification",
            variable="INSECURE_SKIP_TLS_VERIFY",
            help="Accept server certificates of any CA and for any host, but not expired ones."
            "  Use this only for tests.",
        ),
        duration(
            "--dial-timeout",
            "dial_timeout_s",
            variable="DIAL_TIMEOUT",
            help="Time limit for connecting to an endpoint.  [default: 2s]",
        ),
        duration(
            "--command-timeout",
            "command_timeout_s",
            variable="COMMAND_TIMEOUT",
            help="Time limit for a request to the cluster.  [default: 5s]",
        ),
        option(
            "--keepalive-time",
            "keepalive_s",
            variable="KEEPALIVE_TIME",
            type=KEEPALIVE,
            help="Time between pings on a connection that is in use.  [default: 10s]",
        ),
        option(
            "--keepalive-timeout",
            "keepalive_timeout_s",
            variable="KEEPALIVE_TIMEOUT",
            type=KEEPALIVE,
            help="Close the connection if a ping gets no answer in this time.  [default: 5s]",
        ),
        option(
            "--max-request-bytes",
            variable="MAX_REQUEST_BYTES",
            type=click.INT,
            help="Maximum size of a request in bytes.  0 means that only the servers limit it.",
        ),
        option(
            "--max-recv-bytes",
            variable="MAX_RECV_BYTES",
            type=click.INT,
            help="Maximum size of an answer in bytes.  0 means 2 GiB.",
        ),
        option(
            "-w",
            "--write-out",
            "-o",
            "--output",
            "write_out",
            variable="WRITE_OUT",
            type=click.Choice(FORMATS),
            help="Output format.  [default: simple; some commands print tables on a terminal]",
        ),
        flag("--hex/--no-hex", "is_hex", variable="HEX", help="Print keys, values and IDs in hexadecimal."),
        flag(
            "--debug/--no-debug",
            "is_debug",
            variable="DEBUG",
            help="Log what the client does to standard error.",
        ),
        text(
            "-d",
            "--discovery-srv",
            variable="DISCOVERY_SRV",
            metavar="DOMAIN",
            help="Not supported. Use --endpoints.",
        ),
        text(
            "--discovery-srv-name",
            variable="DISCOVERY_SRV_NAME",
            metavar="NAME",
            help="Not supported. Use --endpoints.",
        ),
        flag(
            "--insecure-discovery/--no-insecure-discovery",
            variable="INSECURE_DISCOVERY",
            help="No effect.",
        ),
    ]


def _remember(ctx: click.Context, param: click.Parameter, value: Any) -> None:
    found = ctx.ensure_object(Session)
    if param.name == "endpoints" and value and not "".join(value).strip(", \t"):
        # Probably a shell variable that isn't set.  The default might be another cluster.
        warn("--endpoints is empty, so the default applies")
    if value not in (None, ()):
        setattr(found, param.name or "", value)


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
        **settings: Any,
    ) -> None:
        """``lazy`` maps a command's name to its ``module:attribute`` and one line of help."""
        super().__init__(name, **settings)
        self.lazy_commands = lazy or {}

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted({*self.lazy_commands, *super().list_commands(ctx)})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self.lazy_commands:
            return super().get_command(ctx, cmd_name)
        return _command(self.lazy_commands[cmd_name][0])

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        args = without_truth_values(self.params, args)
        warn_of_repeats(ctx, args)
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find a command by its name or by an unambiguous prefix."""
        names = self.list_commands(ctx)
        wanted = args[0]
        found = [wanted] if wanted in names else [name for name in names if name.startswith(wanted)]
        if found == ["role", "rollback"]:  # Scripts abbreviated `role` before there was `rollback`.
            found = ["role"]
        if len(found) != 1:
            if ctx.resilient_parsing:  # A shell asks for completions, and would show the traceback.
                return None, None, args[1:]
            suggestions = found or _close_names(wanted, names)
            text = f'unknown command "{wanted}" for "{ctx.command_path}"'
            if suggestions:
                text += "\n\nDid you mean this?\n\t" + "\n\t".join(suggestions) + "\n"
            raise UnknownCommandError(text, ctx)
        return found[0], self.get_command(ctx, found[0]), args[1:]

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        # List the commands first.  Below the many options, they would scroll off the screen.
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        rows = []
        for name in self.list_commands(ctx):
            if name in self.lazy_commands:
                rows.append((name, self.lazy_commands[name][1]))
            elif (command := self.get_command(ctx, name)) is not None:
                rows.append((name, command.get_short_help_str(80)))
        with formatter.section("Commands"):
            formatter.write_dl(rows)


def _command(place: str) -> click.Command:
    """Import a command from its ``module:attribute``."""
    module, _, attribute = place.partition(":")
    command = getattr(import_module(f"kvtools.ctl.{module}"), attribute)
    if not isinstance(command, click.Command):
        raise TypeError(f"{place} is not a command")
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


_COMMANDS: Final = {
    "alarm": ("maintenance:alarm", "List alarms, or clear them."),
    "auth": ("auth:auth", "Turn authentication on or off."),
    "backup": ("backup:backup", "Keep backups in a folder or bucket, and restore any moment."),
    "check": ("check:check", "Measure the cluster's performance."),
    "compaction": ("kv:compaction", "Delete the history before a revision."),
    "completion": ("completion:completion", "Print a completion script for your shell."),
    "defrag": ("maintenance:defrag", "Return unused disk space to the file system."),
    "del": ("kv:delete", "Delete a key or a range of keys."),
    "dev": ("dev:dev", "Run a cluster on this machine, with the console."),
    "downgrade": ("downgrade:downgrade", "Prepare the cluster for an older version."),
    "elect": ("lock:elect", "Take part in a leader election, or watch it."),
    "endpoint": ("endpoint:endpoint", "Show each member's status, health or hash."),
    "export": ("export:export", "Write the keys of a prefix to a JSON or YAML file."),
    "get": ("kv:get", "Read a key or a range of keys."),
    "help": ("maintenance:help_", "Print the help of a command."),
    "hashkv": ("dump:hashkv", "Print the hash of a snapshot file or data directory."),
    "import": ("importing:import_", "Show how a file differs from the cluster, and write its keys."),
    "lease": ("lease:lease", "Grant, renew, list and revoke leases."),
    "lock": ("lock:lock", "Hold a lock while a command runs."),
    "log": ("dump:log", "Print the Raft log in a member's data directory."),
    "make-mirror": ("mirror:make_mirror", "Copy keys to another cluster, and keep the copy up to date."),
    "member": ("member:member", "List, add, remove, update and promote members."),
    "migrate": ("migrate:migrate", "Follow a running etcd or kvcluster, and take over from it."),
    "move-leader": ("maintenance:move_leader", "Make another member the leader."),
    "options": ("maintenance:options", "Print the global options."),
    "put": ("kv:put", "Write a key."),
    "quota": ("quota:quota", "Limit the keys, bytes and write rate of prefixes."),
    "role": ("role:role", "Manage roles and their permissions."),
    "rollback": ("rollback:rollback", "Bring the keys of a prefix back to an earlier time."),
    "status": ("status:status", "Show at a glance whether the cluster is healthy."),
    "snapshot": ("snapshot:snapshot", "Save, check and restore snapshots."),
    "state": ("dump:state", "Print the state in a member's data directory."),
    "top": ("top:top", "Show who loads the cluster, and what grows."),
    "txn": ("txn:txn", "Run a transaction: compare, then run one of two lists of requests."),
    "ui": ("ui:ui", "Serve a console for the browser."),
    "user": ("user:user", "Manage users, their passwords and roles."),
    "version": ("maintenance:version", "Print the version."),
    "watch": ("watch:watch", "Print changes to keys as they happen."),
}


def _version_option() -> click.Option:
    def print_version(ctx: click.Context, param: click.Parameter, value: Any) -> None:
        del param
        if value and not ctx.resilient_parsing:
            ctx.invoke(_command("maintenance:version"))
            ctx.exit()

    return click.Option(
        ["--version"],
        is_flag=True,
        is_eager=True,
        expose_value=False,
        callback=print_version,
        help="Print the version.",
    )


def kvctl() -> click.Group:
    """Return the whole command tree."""
    return LazyGroup(
        "kvctl",
        lazy=dict(_COMMANDS),
        params=[_version_option(), *global_options(has_environment=True)],
        help="Control a kvcluster or etcd cluster.\n\n"
        "\b\n  kvctl put greeting hello\n  kvctl get greeting\n  kvctl status\n\n"
        "Every global option can also be set in the environment, as KVCTL_<NAME> or ETCDCTL_<NAME>."
        "  Missing endpoints and credentials come from the Secret of a KVUser, if it is mounted at"
        " /etc/kvcluster/client or at the folder in KVCLUSTER_CREDENTIALS.",
        context_settings={"help_option_names": ["-h", "--help"]},
    )


def main(args: Sequence[str] | None = None) -> None:
    """Run kvctl from another program, and exit."""
    sys.exit(run(sys.argv[1:] if args is None else args))


def run(args: Sequence[str]) -> int:
    """Run kvctl and return its exit code.  Errors are printed on standard error."""
    if _COMPLETION_VARIABLE in os.environ:
        # The shell requests completions.
        from click.shell_completion import shell_complete

        return shell_complete(kvctl(), {}, "kvctl", _COMPLETION_VARIABLE, os.environ[_COMPLETION_VARIABLE])
    return run_tree(kvctl(), "kvctl", args, Session())


def run_tree(tree: click.Group, name: str, args: Sequence[str], session: Session) -> int:
    """Like `run`, for a program that has kvctl's commands among its own."""
    try:
        result = tree.main(args=list(args), prog_name=name, standalone_mode=False, obj=session)
        flush()
        return result if isinstance(result, int) else 0
    except BrokenPipeError:
        # The reader, for example `head`, has closed the pipe.  Redirect stdout, so that flushing it at exit
        # doesn't fail again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_ERROR
    except (click.Abort, KeyboardInterrupt):
        _quietly(flush)
        return EXIT_INTERRUPTED
    except Exception as error:
        _quietly(flush)
        return _report(error)


def _quietly(action: Callable[[], None]) -> None:
    try:
        action()
    except OSError:
        pass  # The earlier error is reported instead.


def _report(error: Exception) -> int:
    from kvclient.errors import KvClientError
    from kvclient.output.printer import UnsupportedFormatError

    match error:
        case click.exceptions.NoArgsIsHelpError():
            click.echo(error.format_message())
            return 0
        case click.UsageError():
            hint = f"\nTry '{error.ctx.command_path} --help'." if error.ctx else ""
            click.echo(f"Error: {error.format_message()}{hint}", err=True)
            return _usage_exit_code(error)
        case click.ClickException():
            click.echo(f"Error: {error.format_message()}", err=True)
            return EXIT_ERROR
        case CommandFailedError():
            if str(error):
                click.echo(for_stderr(f"Error: {error}"), err=True)
            return error.exit_code
        case UnsupportedFormatError():
            click.echo(f"Error: {error}", err=True)
            return EXIT_BAD_FEATURE
        case KvClientError():
            click.echo(for_stderr(f"Error: {describe(error)}"), err=True)
            if "Connection refused" in error.text:
                say("Start a member there with kvnode, or name another address with --endpoints.")
            return EXIT_ERROR
        case OSError():
            name = f"{error.filename}: " if error.filename else ""
            click.echo(f"Error: {name}{error.strerror or error}", err=True)
            return EXIT_IO
    raise error


def _usage_exit_code(error: click.UsageError) -> int:
    """Return etcdctl's exit code for a usage error, which depends on where etcdctl detects the error."""
    match error:
        case UnknownCommandError() | click.NoSuchOption() | click.BadOptionUsage():
            return EXIT_ERROR
        case click.MissingParameter():
            return EXIT_BAD_ARGUMENTS
        case click.BadParameter(param=param) if param is not None:
            if isinstance(param.type, click.Choice):
                return EXIT_BAD_FEATURE if isinstance(param, click.Option) else EXIT_ERROR
            if isinstance(param, click.Option):
                return EXIT_BAD_ARGUMENTS if param.type is HEX_ID else EXIT_ERROR
            return EXIT_ERROR if param.type is REVISION else EXIT_BAD_ARGUMENTS
    return EXIT_BAD_ARGUMENTS
