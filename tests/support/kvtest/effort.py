"""How much work a test does: a sample by default, and all of it in nightly jobs."""

import os

__all__ = ["IS_THOROUGH", "effort"]

IS_THOROUGH = bool(os.environ.get("KVTEST_THOROUGH"))


def effort(count: int) -> int:
    """Return how many of ``count`` examples, seeds or objects this run uses: all, or a fifth."""
    return count if IS_THOROUGH else max(1, count // 5)
