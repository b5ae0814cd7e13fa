"""Warns about calls that are allowed, but are almost surely mistakes.

The warnings are logged, because the `warnings` module would crash programs that run with ``-Werror``.
"""

import logging

__all__ = ["warn_of_denied_receipts", "warn_of_unused_job", "warn_of_unused_registration"]

logger = logging.getLogger(__name__)


def warn_of_denied_receipts(prefix: str) -> None:
    logger.warning(
        "this user may not write under %s, so update() usually can't tell what happened after a lost answer."
        " Pass a prefix that it may write as receipts=, or None if you mean it",
        prefix,
    )


def warn_of_unused_job(name: str) -> None:
    logger.warning("the job of %r was never started: use it in an `async with` block", name)


def warn_of_unused_registration(key: str) -> None:
    logger.warning("the registration %r was never started: use it in a `with` block, or call start()", key)
