"""A progress bar that counts keys."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

__all__ = ["key_progress"]


@contextmanager
def key_progress(phase: str, total: int | None = None) -> Iterator[Callable[[int], None]]:
    """Yield a function that takes the number of keys so far.  Only a terminal gets the bar."""
    if not sys.stderr.isatty():
        yield lambda _: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TimeElapsedColumn

    columns = phase, BarColumn(), "{task.completed:,} keys", TimeElapsedColumn()
    # Redirect stdout only if it is a terminal.  Otherwise rich would send piped output to the terminal.
    with Progress(
        *columns, console=Console(stderr=True), transient=True, redirect_stdout=sys.stdout.isatty()
    ) as bar:
        task = bar.add_task(phase, total=total)
        yield lambda count: bar.update(task, completed=count)
