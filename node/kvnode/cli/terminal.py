"""Prints a few sentences for the person who starts a member in a terminal, instead of log lines."""

from __future__ import annotations

import logging
import os
import socket
import sys
from collections.abc import Collection
from typing import TYPE_CHECKING

from kvnode.cli.image.defaults import IMAGE_VARIABLE
from kvnode.config.node import NodeConfig
from kvnode.config.settings import LogFormat, LogLevel
from kvnode.logs import lines as logs
from kvnode.raft.quorum import majority

if TYPE_CHECKING:
    import asyncio

    from kvnode.server.member import Member

__all__ = ["is_interactive", "log_only_warnings", "report_start"]

#: A member that is not ready after this time says what it waits for.
REPORT_AFTER_S = 2.0

_LOG_FLAGS = ("log-outputs", "log-format", "log-level")


def is_interactive(given_flags: Collection[str]) -> bool:
    """Whether a person has started the member from a shell, and no flag asks for logs.

    ``docker run -t`` and test frameworks give a server a terminal too, and wait for lines of its log.  They
    make it the leader of a new session, which a shell never does.
    """
    if os.getsid(0) == os.getpid():
        return False
    return sys.stderr.isatty() and not any(flag in given_flags for flag in _LOG_FLAGS)


def log_only_warnings() -> None:
    """Print only warnings and errors from now on."""
    logs.configure(LogLevel.WARN, LogFormat.CONSOLE)
    for handler in logging.getLogger().handlers:
        # The reason for an exit is printed anyway.
        handler.addFilter(lambda record: not hasattr(record, "exit_code"))


async def report_start(member: Member, serving: asyncio.Future[None]) -> None:
    """Say what the member waits for whenever that changes, and that it is ready once ``serving`` is done."""
    import asyncio

    last_message = ""
    while not (await asyncio.wait((serving,), timeout=REPORT_AFTER_S))[0]:
        message = _waiting_message(member)
        if message != last_message:
            print(message, file=sys.stderr)
            last_message = message
    if not serving.cancelled() and serving.exception() is None:
        _print_ready(member.config)


def _waiting_message(member: Member) -> str:
    """Return what keeps the member from being ready, and what to do about it."""
    members = member.applier.membership.members.values()
    voters = sorted((record for record in members if not record.is_learner), key=lambda record: record.name)
    peers = member.stats.peers
    missing = [
        f"{record.name or 'a member'} at {', '.join(record.peer_urls)}"
        for record in voters
        if record.id != member.member_id and not (record.id in peers and peers[record.id].is_connected)
    ]
    quorum = majority(len(voters))
    # A joining member doesn't know the others until it has received the state.
    if not voters or len(voters) - len(missing) >= quorum:
        return "kvnode is waiting for the other members to elect a leader and to send what it lacks."
    return (
        f"kvnode is waiting for other members. It can't reach {' and '.join(missing)}.\n"
        f"It is ready once {quorum} of the {len(voters)} members run: start another one,"
        " or press Ctrl-C to stop."
    )


def _print_ready(config: NodeConfig) -> None:
    """Say that the member is ready, where, what to try, and how to stop it."""
    url = config.advertise_client_urls[0]
    # Scripts for etcd wait for the words "ready to serve client requests".
    lines = [f"kvnode is ready to serve client requests at {url}.", f"Its data is in {config.data_dir}."]
    if config.client_tls is None:
        endpoint = "" if url in ("http://localhost:2379", "http://127.0.0.1:2379") else f" --endpoints {url}"
        lines.append(f"Try in another terminal: {_kvctl()}{endpoint} put hello world")
    if os.environ.get(IMAGE_VARIABLE) and config.client_tls is None and not config.root_password:
        lines.append("To keep others out, set ETCD_ROOT_PASSWORD.")
    lines.append("Press Ctrl-C to stop. Add --log-outputs=stderr to see its log.")
    print("\n".join(lines), file=sys.stderr)


def _kvctl() -> str:
    """Return a command that finds kvctl, which may be in a virtual environment that is not active."""
    import shutil  # needed only here, and slow to import

    if os.environ.get(IMAGE_VARIABLE):
        return f"docker exec {socket.gethostname()} kvctl"  # Docker names the host after the container
    installed = os.path.join(os.path.dirname(sys.argv[0]), "kvctl")
    return "kvctl" if shutil.which("kvctl") or not os.path.exists(installed) else installed
