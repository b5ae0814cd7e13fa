"""The commands that the plugin advises. It never takes one from a message, which a team may have written."""

import re
import shlex
from typing import Final

import click

from kvoperator.model.messages import for_plugin, has_command

__all__ = ["KUBE_OPTIONS_KEY", "as_quoted", "with_context"]

KUBE_OPTIONS_KEY: Final = f"{__name__}.options"
"""The key in click's ``meta`` of the user's --context and --kubeconfig."""
_BEFORE_OPTIONS: Final = re.compile(
    r"\bkubectl(?: kv(?= \w)|(?= (?:annotate|delete|describe|edit|get|label|logs|patch|scale) \w))"
)
_CAUTION: Final = "(This is quoted text. Check its command, and your context, before you run it.)"


def with_context(advice: str) -> str:
    """Add the user's --context and --kubeconfig to the commands in our own advice.

    Without them, a command could hit an object of the same name in another Kubernetes cluster.
    """
    ctx = click.get_current_context(silent=True)
    kube_options = ctx.meta.get(KUBE_OPTIONS_KEY, {}) if ctx else {}
    options = "".join(f" {name} {shlex.quote(value)}" for name, value in kube_options.items())
    return _BEFORE_OPTIONS.sub(lambda match: match[0] + options, advice)


def as_quoted(message: object) -> str:
    """A message from a status or an Event, on one line. It may hold any text of the cluster's team."""
    # The blank braille pattern is no whitespace, but could push text to the start of the next line.
    text = " ".join(for_plugin(str(message)).replace("\u2800", " ").split())
    return f"{text} {_CAUTION}" if has_command(text) else text
