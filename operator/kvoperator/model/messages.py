"""Shortens messages for people, who copy the commands in them."""

import re
from typing import Final

__all__ = ["shortened"]

_COMMAND: Final = re.compile(r"\b(?:kubectl|etcdctl|kvctl) .*?(?:\. |; |$)", re.MULTILINE)
_MORE: Final = "(cut off)"


def shortened(message: str, limit: int) -> str:
    """A command stays whole, or is left out. Without its end, it may act on another object or namespace."""
    if len(message) <= limit:
        return message
    end = limit - len(_MORE) - 1
    end = next((one.start() for one in _COMMAND.finditer(message) if one.start() < end < one.end()), end)
    return f"{message[:end].rstrip()} {_MORE}"
