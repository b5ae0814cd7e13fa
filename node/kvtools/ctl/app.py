"""Runs the command tree, and turns its errors into exit codes."""

import io
import os
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

import click

from kvtools.ctl.commands import (
    LazyGroup,
    UnknownCommandError,
    load_command,
)
from kvtools.ctl.options import global_options
from kvtools.ctl.session import EXIT_BAD_FEATURE, CommandFailedError, Session, describe, say
from kvtools.ctl.values import HEX_ID, LEASE_ID, REVISION
from kvtools.output.stdout import echo, flush, replace_closed_streams

__all__ = ["exit_code_after", "kvctl", "main", "run", "run_tree"]

# The same exit codes as etcdctl's, so that scripts keep working.
EXIT_ERROR: Final = 1
EXIT_IO: Final = 6
EXIT_BAD_ARGUMENTS: Final = 128
_COMPLETION_VARIABLE: Final = "_KVCTL_COMPLETE"
# The exit code of a process ended by Ctrl-C, as in shells.
EXIT_INTERRUPTED: Final = 130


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
    "migrate": ("migrate:migrate", "Follow a running etcd or kvcluster, and switch over from it."),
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
_SECTIONS: Final = {
    "Get started": ("dev", "status", "ui"),
    "Read and write keys": ("put", "get", "del", "watch", "txn", "import", "export"),
    "Coordinate programs": ("lease", "lock", "elect"),
    "Find and limit load": ("top", "quota", "check"),
    "Back up, restore and move": ("backup", "snapshot", "rollback", "migrate", "make-mirror"),
    "Control access": ("auth", "user", "role"),
    "Maintain members": ("member", "endpoint", "move-leader", "alarm", "compaction", "defrag", "downgrade"),
    "Inspect data files": ("state", "log", "hashkv"),
}


def _version_option() -> click.Option:
    def print_version(ctx: click.Context, param: click.Parameter, value: Any) -> None:
        del param
        if value and not ctx.resilient_parsing:
            ctx.invoke(load_command("maintenance:version"))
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
        sections=_SECTIONS,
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


def run(args: Sequence[str], etcd_name: str = "") -> int:
    """Run kvctl and return its exit code.  Errors are printed on standard error."""
    if _COMPLETION_VARIABLE in os.environ:
        # The shell requests completions.
        from click.shell_completion import shell_complete

        return shell_complete(kvctl(), {}, "kvctl", _COMPLETION_VARIABLE, os.environ[_COMPLETION_VARIABLE])
    return run_tree(kvctl(), etcd_name or "kvctl", args, Session(etcd_name=etcd_name))


def run_tree(tree: click.Group, name: str, args: Sequence[str], session: Session) -> int:
    """Like `run`, for a program that has kvctl's commands among its own."""
    replace_closed_streams()
    if sys.platform == "win32" and isinstance(sys.stdout, io.TextIOWrapper):
        # A pipe or file would get the system's code page, which lacks most characters.
        sys.stdout.reconfigure(encoding="utf-8", errors="surrogateescape")
    try:
        result = tree.main(args=list(args), prog_name=name, standalone_mode=False, obj=session)
        flush()
        return result if isinstance(result, int) else 0
    except (Exception, KeyboardInterrupt) as error:
        return exit_code_after(error)


def exit_code_after(error: Exception | KeyboardInterrupt) -> int:
    """Print what has ended a command, and return the exit code."""
    if isinstance(error, BrokenPipeError):
        # The reader, for example `head`, has closed the pipe.  Redirect stdout, so that flushing it at exit
        # doesn't fail again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_ERROR
    _quietly(flush)
    return EXIT_INTERRUPTED if isinstance(error, click.Abort | KeyboardInterrupt) else _report(error)


def _quietly(action: Callable[[], None]) -> None:
    try:
        action()
    except OSError:
        pass  # The earlier error is reported instead.


def _report(error: Exception) -> int:
    from kvclient.errors import KvClientError
    from kvnode.base.permissions import permission_advice
    from kvnode.system import UnsupportedSystemError

    from kvtools.output.printer import UnsupportedFormatError

    match error:
        case click.exceptions.NoArgsIsHelpError():
            echo(error.format_message())
            return 0
        case click.UsageError():
            hint = f"\nTry '{error.ctx.command_path} --help'." if error.ctx else ""
            echo(f"Error: {error.format_message()}{hint}", err=True)
            return _usage_exit_code(error)
        case click.ClickException():
            echo(f"Error: {error.format_message()}", err=True)
            return EXIT_ERROR
        case CommandFailedError():
            if str(error):
                echo(f"Error: {error}", err=True)
            return error.exit_code
        case UnsupportedFormatError() | UnsupportedSystemError():
            echo(f"Error: {error}", err=True)
            return EXIT_BAD_FEATURE
        case KvClientError():
            echo(f"Error: {describe(error)}", err=True)
            if "Connection refused" in error.text:
                say(
                    "Start a member there with kvnode or kvctl dev, or name another address with --endpoints."
                )
            return EXIT_ERROR
        case OSError():
            name = f"{error.filename}: " if error.filename else ""
            echo(f"Error: {name}{error.strerror or error}{permission_advice(error)}", err=True)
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
                return EXIT_BAD_ARGUMENTS if param.type in (HEX_ID, LEASE_ID) else EXIT_ERROR
            return EXIT_ERROR if param.type is REVISION else EXIT_BAD_ARGUMENTS
    return EXIT_BAD_ARGUMENTS
