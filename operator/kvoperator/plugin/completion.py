"""Shell completion. kubectl's own script calls ``kubectl_complete-kv`` for the words after ``kv``."""

from collections.abc import Sequence
from typing import Final

import click
from click.shell_completion import ShellComplete

from kvoperator.plugin.session import ClusterSession, plugin_session

__all__ = ["completion", "print_completions"]

# The last line of the answer tells the shell whether to offer file names.
_WITH_FILES: Final = ":0"
_WITHOUT_FILES: Final = ":4"


def print_completions(tree: click.Group, name: str, words: Sequence[str]) -> None:
    """The last word is the one to complete, and may be empty."""
    *before, incomplete = words or [""]
    items = ShellComplete(tree, {"obj": ClusterSession()}, name, "").get_completions(before, incomplete)
    for item in items:
        if item.type == "plain":
            click.echo(f"{item.value}\t{item.help.splitlines()[0]}" if item.help else item.value)
    click.echo(_WITH_FILES if any(item.type != "plain" for item in items) else _WITHOUT_FILES)


@click.command("completion")
@click.argument("shell", type=click.Choice(("bash", "zsh", "fish")))
def completion(shell: str) -> None:
    """Print kubectl's completion script for SHELL, which also completes this plugin.

    \b
      source <(kubectl kv completion bash)
    """
    click.echo(plugin_session().kubectl.run("completion", shell), nl=False)
