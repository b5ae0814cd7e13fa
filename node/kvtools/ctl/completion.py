"""completion: the scripts that let a shell complete kvctl's commands and options."""

from typing import Final

import click
from click.shell_completion import get_completion_class

from kvtools.ctl.app import kvctl
from kvtools.ctl.commands import KvctlCommand
from kvtools.ctl.session import CommandFailedError
from kvtools.output.stdout import echo

__all__ = ["completion"]

_SHELLS: Final = ("bash", "zsh", "fish")
_VARIABLE: Final = "_KVCTL_COMPLETE"


@click.command("completion", cls=KvctlCommand)
@click.argument("shell", type=click.Choice(_SHELLS))
def completion(shell: str) -> None:
    """Print a script that lets SHELL complete commands and options.

    \b
      bash: source <(kvctl completion bash)
      zsh:  source <(kvctl completion zsh)
      fish: kvctl completion fish | source
    """
    completion_class = get_completion_class(shell)
    if completion_class is None:
        raise CommandFailedError(f"no completion for {shell}")
    # Not `source`, which would run the installed shell to check its version.
    completer = completion_class(kvctl(), {}, "kvctl", _VARIABLE)
    echo(completer.source_template % completer.source_vars())
