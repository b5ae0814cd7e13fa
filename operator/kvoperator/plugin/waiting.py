"""Helpers for commands that change a cluster: confirm, wait for the operator, and report the result."""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from time import monotonic, sleep
from typing import Any, Final

import click
from kvnode.backoff import Backoff
from kvtools.ctl.session import CommandFailedError
from kvtools.ctl.values import DURATION
from kvtools.output.stdout import for_stderr, write_line

from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.commands import as_quoted
from kvoperator.plugin.kubectl import KubectlError

__all__ = ["YES", "WaitOptions", "confirm", "note", "require_operator", "waits"]

_FIRST_PAUSE_S: Final = 0.25
_MAX_PAUSE_S: Final = 2.0

YES: Final = click.option(
    "-y", "--yes", is_flag=True, help="Don't ask. Without a terminal, this is required."
)


def note(text: str) -> None:
    """Print to standard error. Only results go to standard output."""
    click.echo(for_stderr(text), err=True)


def confirm(cluster: Cluster, consequence: str, *, yes: bool) -> None:
    """Ask the user to type the cluster's name, which is harder to do by habit than typing y."""
    context = "".join(f" in context {name}" for name in cluster.kubectl.options.get("context", ()))
    note(f"KVCluster {cluster}{context}: {consequence}")
    if yes:
        return
    if sys.stdin is None or not sys.stdin.isatty():
        raise CommandFailedError(
            "there is no terminal to ask for confirmation, so nothing was changed. To continue, add --yes"
        )
    click.echo(f"To continue, type the cluster's name ({cluster.name}): ", nl=False, err=True)
    if sys.stdin.readline().strip() != cluster.name:
        raise CommandFailedError("that is not the cluster's name, so nothing was changed")


def require_operator(cluster: Cluster, *, allow_hibernated: bool = False) -> None:
    """Raise CommandFailedError if the cluster's state keeps the operator from acting on a request now.

    The request would otherwise take effect later, when nobody expects it. ``allow_hibernated`` accepts a
    hibernated cluster.
    """
    if cluster.live["metadata"].get("deletionTimestamp"):
        raise CommandFailedError(f"{cluster} is being deleted")
    if cluster.spec.get("paused"):
        raise CommandFailedError(f"the operator changes nothing in {cluster}; unset spec.paused first")
    if cluster.is_observed and cluster.holds("SpecInvalid"):
        raise CommandFailedError(
            f"correct the spec of {cluster} first: {as_quoted(cluster.condition('SpecInvalid')['message'])}"
        )
    if cluster.spec.get("hibernated") and not allow_hibernated:
        raise CommandFailedError(
            f"{cluster} is hibernated. To wake it: {cluster.command(f'wake {cluster.name}')}"
        )


@dataclass(frozen=True)
class WaitOptions:
    is_on: bool
    timeout_s: float

    def until(self, poll: Callable[[], tuple[bool, str]], *, afterwards: str) -> bool:
        """Call ``poll`` until the work is done, and return True. With --no-wait, return False at once.

        ``poll`` returns whether the work is done, and a progress message. ``afterwards`` is the hint to print
        if the wait ends early.
        """
        if not self.is_on:
            write_line(f"Requested. {afterwards}")
            return False
        deadline_s = monotonic() + self.timeout_s
        last_state = ""
        backoff = Backoff(_FIRST_PAUSE_S, _MAX_PAUSE_S, factor=1.5)
        try:
            while True:
                try:
                    is_done, state = poll()
                except KubectlError as error:
                    if error.is_forbidden:
                        raise KubectlError(f"{error}\nThe request was made. {afterwards}") from None
                    is_done = False
                    state = f"can't ask Kubernetes: {error}"
                if is_done:
                    return True
                if state != last_state:
                    note(f"  {as_quoted(last_state := state)}")
                if monotonic() >= deadline_s:
                    raise CommandFailedError(
                        f"not done after {self.timeout_s:g} s, but the request stands. {afterwards}"
                    )
                sleep(backoff.take_s())
        except KeyboardInterrupt:
            note(f"\nStopped waiting, but the request stands. {afterwards}")
            raise

    def for_cluster(
        self, cluster: Cluster, is_done: Callable[[Cluster], bool], hint: str = ""
    ) -> Cluster | None:
        """Poll the cluster until ``is_done``, and return it; None with --no-wait.

        ``is_done`` raises CommandFailedError if the work has failed.
        """
        latest = cluster

        def poll() -> tuple[bool, str]:
            nonlocal latest
            latest = cluster.again()
            return is_done(latest), _state(latest)

        afterwards = f"To see its progress: {cluster.command(f'status {cluster.name}')}{hint}"
        return latest if self.until(poll, afterwards=afterwards) else None


def _state(cluster: Cluster) -> str:
    ready = cluster.condition("Ready")
    if not cluster.is_observed or not ready:
        return "waiting for the operator"
    if (follow := cluster.status("follow")) and follow.get("phase") == "Switching":
        return f"Switching: {follow.get('message', '')}"
    if cluster.holds("Ready"):
        return "waiting for the operator"
    return f"{ready.get('reason')}: {ready.get('message')}"


def waits(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command the argument ``wait``."""

    @click.option("--wait/--no-wait", default=True, help="Wait for the result.  [default: wait]")
    @click.option("--timeout", type=DURATION, default="30m", show_default=True, help="How long to wait.")
    @wraps(command)
    def waiting(wait: bool, timeout: float, **rest: Any) -> None:
        command(wait=WaitOptions(wait, timeout), **rest)

    return waiting
