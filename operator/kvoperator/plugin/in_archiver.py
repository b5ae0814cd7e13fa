"""Runs kvctl's commands for archives in the archiver's pod, which has the credentials and the key."""

import copy
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from subprocess import PIPE
from threading import Thread
from typing import IO, Any, Final

import click
from click.core import ParameterSource
from kvtools.ctl.session import CommandFailedError
from kvtools.ctl.values import TIME
from kvtools.output.stdout import echo, flush, write_raw

from kvoperator.model.backup import ARCHIVER_CONTAINER, archiver_name
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.restore_point import agent_command, point_of
from kvoperator.plugin.session import plugin_session

__all__ = ["with_own_archive"]

_READ_BYTES: Final = 4096
_OWN: Final = "-"
"""In the place of a URL: the archives of the cluster and its predecessors."""
_LOCAL: Final = ("encryption_key", "allow_unencrypted", "store_endpoint", "store_region", "scratch_dir")
_HELP: Final = (
    "Without a URL, this runs in the archiver's pod, on the cluster's backups, also those from before a "
    "restore. You then need no credentials, only the right to exec there."
)


def with_own_archive(command: click.Command, *words: str) -> click.Command:
    """A copy of kvctl's command ``words``, whose URL may be left out."""
    clone = copy.copy(command)
    clone.params = [_optional(param) if param.name == "url" else param for param in command.params]
    clone.help = f"{(command.help or '').rstrip()}\n\n    {_HELP}"
    clone.callback = partial(_run, command, words)
    return clone


def _optional(url: click.Parameter) -> click.Parameter:
    if isinstance(url, click.Option):
        return click.Option(
            [*url.opts, "url"], is_flag=False, flag_value=_OWN, metavar="[URL]", help=url.help
        )
    return click.Argument(["url"], nargs=-1, metavar="[URL]")


def _run(
    command: click.Command, words: tuple[str, ...], url: tuple[str, ...] | str | None, **values: Any
) -> None:
    if isinstance(url, tuple):
        if len(url) > 1:
            raise click.UsageError(f"got unexpected extra arguments: {' '.join(url[1:])}")
        url = url[0] if url else _OWN
    if url != _OWN:
        assert command.callback is not None
        command.callback(url=url, **values)
        return
    session = plugin_session()
    if session.kvuser or session.user or session.cert_file or any(map(values.get, _LOCAL)):
        raise click.UsageError("options for a user, a key, a store or a directory need the archive's URL")
    formats = [f"--write-out={session.write_out or 'simple'}", *["--hex"] * session.is_hex]
    scratch = ["--scratch-dir=."] * ("scratch_dir" in values)
    given = {**values, "url": _OWN}
    arguments = [given[param.name or ""] for param in command.params if isinstance(param, click.Argument)]
    _exec(session.cluster, [*formats, *words, *_options(command, given), *scratch, "--", *arguments])


def _options(command: click.Command, values: dict[str, Any]) -> Iterator[str]:
    context = click.get_current_context()
    for param in command.params:
        name = param.name or ""
        is_given = name in values and context.get_parameter_source(name) is ParameterSource.COMMANDLINE
        if isinstance(param, click.Option) and is_given:
            # The pod has another time zone, and perhaps another clock.
            value = point_of(values[name], None)["time"] if param.type is TIME else values[name]
            yield param.opts[-1] if param.is_flag else f"{param.opts[-1]}={value}"


def _exec(cluster: Cluster, arguments: list[str]) -> None:
    if not cluster.spec.get("backup"):
        raise CommandFailedError(f"{cluster} has no spec.backup, so give the URL of an archive")
    kubectl, pod = cluster.kubectl, f"{archiver_name(cluster.name)}-0"
    if (live := kubectl.find("pods", pod)) is None:
        raise CommandFailedError(
            f"pod {pod} doesn't run. To see why: {cluster.command(f'status {cluster.name}')}"
        )
    agent = agent_command(live, "kvctl", "--endpoint=", "--tls-dir=", "--scratch=")
    command = kubectl.command("exec", "-i", pod, "-c", ARCHIVER_CONTAINER, "--", *agent, "--", *arguments)
    # Kubernetes lets a command run on when its kubectl ends, so the agent stops once its input is closed.
    # The pod's output is a team's text, so it is escaped on a terminal.
    with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, stderr=PIPE) as process:
        assert process.stdout is not None
        if "rollback" in arguments[: arguments.index("--")] and {"--yes", "--dry-run"}.isdisjoint(arguments):
            Thread(target=_relay_answer, args=(process.stdin,), daemon=True).start()
        errors = Thread(target=_relay_errors, args=(process.stderr,), daemon=True)
        errors.start()
        try:
            for line in process.stdout:
                write_raw(line)
                flush()
            errors.join()
            code = process.wait()
        finally:
            process.kill()
    if code:
        raise click.exceptions.Exit(code)


def _relay_answer(pipe: IO[bytes]) -> None:
    """Without an answer, the empty line means no."""
    with suppress(OSError, ValueError):
        os.write(pipe.fileno(), os.read(sys.stdin.fileno(), _READ_BYTES).partition(b"\n")[0] + b"\n")


def _relay_errors(pipe: IO[bytes]) -> None:
    """A question ends with no line break."""
    while data := os.read(pipe.fileno(), _READ_BYTES):
        echo(data.decode(errors="replace"), err=True, nl=False)
