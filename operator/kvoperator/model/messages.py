"""Shortens and adapts messages without damaging the commands in them, which people copy."""

import re
from typing import Final

__all__ = ["WITHOUT_PLUGIN", "for_plugin", "has_command", "shortened"]

WITHOUT_PLUGIN: Final = ". Without the plugin: "
"""Separates a `kubectl kv` command from its equivalent in plain kubectl."""
_COMMAND: Final = re.compile(r"\b(?:kubectl|etcdctl|kvctl) .*?(?:\. |; |$)", re.MULTILINE)
_TRUNCATION_MARK: Final = "(cut off)"


def shortened(message: str, limit: int) -> str:
    """Truncate the message to ``limit`` characters, but never inside a command.

    A truncated command might act on another object or namespace, so it is dropped whole.
    """
    if len(message) <= limit:
        return message
    end = limit - len(_TRUNCATION_MARK) - 1
    end = next(
        (command.start() for command in _COMMAND.finditer(message) if command.start() < end < command.end()),
        end,
    )
    return f"{message[:end].rstrip()} {_TRUNCATION_MARK}"


def for_plugin(message: str) -> str:
    """Remove the plain kubectl alternatives from a message that the plugin shows."""
    return re.sub(rf"{re.escape(WITHOUT_PLUGIN)}.*?(?=\. |; |$)", "", message)


def has_command(message: str) -> bool:
    return _COMMAND.search(message) is not None
