"""Prints log records on standard error.  They may quote stored text, such as the name of a file."""

import logging
import sys

from kvtools.output.stdout import for_stderr

__all__ = ["stderr_handler"]


class _Formatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return for_stderr(super().format(record))


def stderr_handler() -> logging.Handler:
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_Formatter("%(asctime)s %(levelname)s %(message)s"))
    return handler
