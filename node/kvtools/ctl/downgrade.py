"""downgrade validate, enable, cancel."""

import click
from kvclient._services.maintenance import DowngradeAction

from kvtools.ctl.commands import LazyGroup
from kvtools.ctl.session import session
from kvtools.output.printer import AnswerView

__all__ = ["downgrade"]

downgrade = LazyGroup("downgrade", help="Prepare the cluster for an older version.")


@downgrade.command("validate")
@click.argument("version")
def validate(version: str) -> None:
    """Check whether the cluster can be downgraded to VERSION, for example 3.6."""
    _do("validate", version)


@downgrade.command("enable")
@click.argument("version")
def enable(version: str) -> None:
    """Start a downgrade, so that you can replace the members with VERSION one by one."""
    _do("enable", version)


@downgrade.command("cancel")
def cancel() -> None:
    """Cancel a downgrade."""
    _do("cancel", "")


def _do(action: DowngradeAction, version: str) -> None:
    if action != "cancel" and not version:
        raise click.UsageError("target version not provided")
    response = session().run(lambda client: client.maintenance.downgrade(action, version))
    text = f"Downgrade {action} success, cluster version {response.version}"
    fields = [("ClusterVersion", f' "{response.version}"')]
    session().printer().answer(response, AnswerView(text=text, fields=fields))
