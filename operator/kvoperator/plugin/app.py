"""The command tree: the plugin's own commands, and all of kvctl's."""

import copy
import os
from collections.abc import Sequence
from importlib import import_module
from typing import Final

import click
from kvtools.ctl.app import kvctl, run_tree
from kvtools.ctl.commands import LazyGroup

from kvoperator.plugin.completion import print_completions
from kvoperator.plugin.options import cluster_options
from kvoperator.plugin.session import ClusterSession

__all__ = ["NAME", "OWN_COMMANDS", "plugin", "run"]

NAME: Final = "kubectl kv"

OWN_COMMANDS: Final = {
    "status": ("status:status", "Show members, certificates, backups, and what is wrong."),
    "backup": ("backups:backup", "Take a backup now."),
    "restore": ("restoring:restore", "Create a new cluster from a backup."),
    "promote": ("lifecycle:promote", "Make a standby a cluster of its own."),
    "hibernate": ("lifecycle:hibernate", "Stop all pods, and keep the volumes."),
    "wake": ("lifecycle:wake", "Start a hibernated cluster."),
    "restart": ("lifecycle:restart", "Restart the members, one at a time."),
    "retry-upgrade": ("lifecycle:retry_upgrade", "Try a refused or failed upgrade again."),
    "replace": ("members:replace", "Replace a member with a new one."),
    "recover": ("members:recover", "Continue from one member after the quorum is lost."),
    "detach": ("members:detach", "Make a copied cluster independent of its original."),
    "adopt": ("members:adopt", "Continue with the volumes of an earlier cluster."),
    "report": ("report:report", "Write a support bundle without secrets or values."),
    "completion": ("completion:completion", "Print kubectl's completion script for your shell."),
}

_OPTIONS_IGNORING_ENV: Final = frozenset(
    {"endpoints", "user", "password", "ca_file", "cert_file", "key_file", "skips_verification"}
    | {"insecure_transport", "discovery_srv"}
)
"""kvctl options whose environment variables are ignored, because the user set them for another cluster."""


def _with_cluster_options(command: click.Command) -> click.Command:
    """A copy of the command that also accepts -n, -c and so on. kvctl's own commands stay unchanged."""
    clone = copy.copy(command)
    clone.params = [*command.params, *cluster_options()]
    if isinstance(clone, click.Group):
        clone.commands = {
            name: _with_cluster_options(subcommand) for name, subcommand in clone.commands.items()
        }
    return clone


class _Plugin(LazyGroup):
    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in OWN_COMMANDS:
            module, _, attribute = OWN_COMMANDS[cmd_name][0].partition(":")
            command = getattr(import_module(f"{__package__}.{module}"), attribute)
        else:
            command = super().get_command(ctx, cmd_name)
        if command and command.name == "rollback":
            from kvoperator.plugin.in_archiver import with_own_archive

            command = with_own_archive(command, "rollback")
        return command and _with_cluster_options(command)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, text) for name, (_, text) in OWN_COMMANDS.items()])
        with formatter.section("Commands of kvctl"):
            formatter.write_text(
                ", ".join(name for name in self.list_commands(ctx) if name not in OWN_COMMANDS)
            )
        with formatter.section("Options"):
            formatter.write_dl(
                [record for option in cluster_options() if (record := option.get_help_record(ctx))]
            )
        formatter.write_paragraph()
        formatter.write_text(f"kvctl's commands also take its global options; see {NAME} options.")


def plugin() -> click.Group:
    base = kvctl()
    assert isinstance(base, LazyGroup)
    for param in base.params:
        if param.name in _OPTIONS_IGNORING_ENV:
            param.envvar = None
    return _Plugin(
        NAME,
        lazy={**base.lazy_commands, **OWN_COMMANDS},
        params=[*cluster_options(), *base.params],
        help="Manage a KVCluster and its keys. The plugin forwards the ports and finds the credentials."
        f"\n\n\b\n  {NAME} status\n  {NAME} put greeting hello\n  {NAME} get greeting -c demo -n apps",
        context_settings=base.context_settings,
    )


def run(args: Sequence[str]) -> int:
    """Run the plugin and return its exit code."""
    if args and args[0] == "__complete":
        print_completions(plugin(), NAME, args[1:])
        return 0
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    session = ClusterSession()
    with session.stack:
        return run_tree(plugin(), NAME, args, session)
