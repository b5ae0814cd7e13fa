"""Draws the reports of `kvctl top`."""

import asyncio
import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from rich.cells import cell_len
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table as Grid
from rich.text import Text

from kvtools.load.report import Report
from kvtools.load.view import Table, lines_of, tables_of
from kvtools.output.stdout import is_terminal

if sys.platform != "win32":
    import termios
    import tty

__all__ = ["Screen"]

_STYLES: Final = {"": "", "warning": "yellow", "bad": "bold red"}
#: Columns of figures are dropped until the names have this much room.
_NAME_WIDTH: Final = 36
_QUIT_KEY: Final = "Ctrl-C" if sys.platform == "win32" else "q"
_GAP: Final = 2
_PIPE_WIDTH: Final = 10_000


class Screen:
    """Prints reports on standard output, once or as a live display."""

    def __init__(self) -> None:
        self._console = Console(width=None if is_terminal() else _PIPE_WIDTH)
        self.can_redraw = self._console.is_terminal and not self._console.is_dumb_terminal
        #: How many lines of text and how many tables the last report had.
        self._line_count, self._table_count = 6, 4

    @property
    def rows(self) -> int:
        """How many rows of each table fit, besides a blank line, its header and the row for all others."""
        return max((self._console.height - self._line_count - 1) // self._table_count - 3, 1)

    def print(self, report: Report) -> None:
        self._console.print(self._render(report, is_live=False))

    async def follow(self, report: Report, next_report: Callable[[], Awaitable[Report]]) -> None:
        """Fill the window with one report after another, until the user quits."""

        async def redraw(report: Report) -> None:
            while True:
                title = Text(f"{time.strftime('%H:%M:%S')}  Press {_QUIT_KEY} to quit.", "dim")
                live.update(Group(title, self._render(report, is_live=True)), refresh=True)
                report = await next_report()

        drawing = asyncio.create_task(redraw(report))
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, drawing.cancel)
        live = Live(console=self._console, screen=True, auto_refresh=False)
        with _on_quit_key(drawing.cancel), live, suppress(asyncio.CancelledError):
            await drawing

    def _render(self, report: Report, *, is_live: bool) -> Group:
        console = self._console
        tables = tables_of(report)
        lines = [Text(line.text, _STYLES[line.level]) for line in lines_of(report)]
        self._line_count = sum(len(line.wrap(console, console.width)) for line in lines)
        self._table_count = max(len(tables), 3)
        parts: list[RenderableType] = [*lines]
        for table in tables:
            parts += ["", _grid(table, console.width, cuts_names=is_live)]
        return Group(*parts)


def _grid(table: Table, width: int, *, cuts_names: bool) -> Grid:
    heads = [title.upper() for title in (table.title, *table.columns[1:])]
    columns = zip(heads, *(row.cells for row in table.rows), strict=True)
    name_width, *widths = (max(map(cell_len, column)) for column in columns)
    room = width - sum(widths) - _GAP * len(widths)
    while len(widths) > 1 and room < min(name_width, _NAME_WIDTH):
        room += widths.pop() + _GAP
    grid = Grid(box=None, pad_edge=False, header_style="bold cyan")
    grid.add_column(
        heads[0], max_width=max(room, 1), no_wrap=cuts_names, overflow="ellipsis" if cuts_names else "fold"
    )
    for head in heads[1 : len(widths) + 1]:
        grid.add_column(head, justify="right", no_wrap=True)
    for row in table.rows:
        grid.add_row(*(Text(cell or "-") for cell in row.cells[: len(widths) + 1]), style=_STYLES[row.level])
    return grid


@contextmanager
def _on_quit_key(stop: Callable[[], object]) -> Iterator[None]:
    if sys.platform == "win32" or not sys.stdin.isatty():
        yield
        return
    loop = asyncio.get_running_loop()
    keyboard = sys.stdin.fileno()

    def read() -> None:
        with suppress(OSError):  # The terminal is gone.
            if os.read(keyboard, 1) not in (b"q", b"Q", b""):
                return
        stop()

    settings = termios.tcgetattr(keyboard)
    tty.setcbreak(keyboard)
    loop.add_reader(keyboard, read)
    try:
        yield
    finally:
        loop.remove_reader(keyboard)
        with suppress(termios.error):
            termios.tcsetattr(keyboard, termios.TCSAFLUSH, settings)
