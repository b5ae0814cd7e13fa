"""`kvoperator run` runs the operator; `kvoperator agent` takes and restores snapshots inside pods."""

import argparse
import asyncio
import importlib.util
import os
import signal
import sys
from collections.abc import Sequence

from kvnode import __version__

from kvoperator.extra import missing_extra

__all__ = ["main"]


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line; return the exit code."""
    if os.getpid() == 1:
        # A container's first process would ignore the signal until the command has set its own handler.
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
    parser = argparse.ArgumentParser(prog="kvoperator", description="Kubernetes operator for kvcluster.")
    parser.add_argument("--version", action="version", version=f"kvoperator {__version__}")
    commands = parser.add_subparsers(dest="command", required=True)
    run = commands.add_parser("run", help="run the operator; settings come from the environment")
    run.set_defaults(run=lambda _args: _run())
    from kvoperator.agent.main import add_commands

    add_commands(commands.add_parser("agent", help="take snapshots, keep backups, or restore"))
    args = parser.parse_args(argv)
    # Snapshots and the data directories made from them contain all stored data.  A store's files are private
    # by their own modes, except in a folder that is shared with its group.
    writes_to_store = args.command == "agent" and args.agent_command in ("snapshot", "archive")
    os.umask(0o027 if writes_to_store else 0o077)
    try:
        code: int = args.run(args)
    except ModuleNotFoundError as error:
        advice = missing_extra(error)
        if advice is None:
            raise
        print(f"kvoperator: {advice}", file=sys.stderr)
        return 2
    return code


def _run() -> int:
    leave_out_synchronous_client()
    from kvoperator.clients.login import LoginError
    from kvoperator.runtime.logs import configure_logging
    from kvoperator.runtime.run import run
    from kvoperator.runtime.settings import SettingsError, settings_from

    try:
        settings = settings_from()
        configure_logging(settings.log_level, settings.log_format)
        return asyncio.run(run(settings))
    except (SettingsError, LoginError) as error:
        print(f"kvoperator: {error}", file=sys.stderr)
        return 2


def leave_out_synchronous_client() -> None:
    """Save 7 MiB: the operator uses only `kubernetes.aio`, but ``import kubernetes`` loads everything."""
    spec = importlib.util.find_spec("kubernetes")
    if spec is None:
        raise ModuleNotFoundError("No module named 'kubernetes'", name="kubernetes")
    # Python doesn't run a package's own code if the package is already in sys.modules.
    sys.modules["kubernetes"] = importlib.util.module_from_spec(spec)


if __name__ == "__main__":
    sys.exit(main())
