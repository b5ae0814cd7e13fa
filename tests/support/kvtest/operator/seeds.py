"""Runs the seeds of a hunt, or splits them into a sample for every run and a rest for the night."""

import argparse
import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

import pytest
from kvtest.operator.world import InvariantError

__all__ = ["hunt", "sampled"]


def hunt(play: Callable[[int], Coroutine[Any, Any, None]], description: str) -> int:
    """Play the seeds that the command line asks for. Return the exit code."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds")
    options = parser.parse_args()
    logging.disable()
    failures = 0
    for seed in range(options.first, options.first + options.seeds):
        try:
            asyncio.run(play(seed))
        except InvariantError as error:
            failures += 1
            print(error, flush=True)
    print(f"{options.seeds} seeds, {failures} failures")
    return 1 if failures else 0


def sampled(values: Iterable[object], *, every: int) -> list[object]:
    """Parameters of a test. The default run takes the first of each ``every``; nightly jobs the others."""
    return [
        pytest.param(value, marks=[pytest.mark.nightly] if index % every else [])
        for index, value in enumerate(values)
    ]
