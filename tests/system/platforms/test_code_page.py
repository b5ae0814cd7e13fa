"""On Windows, Python writes to a pipe in the system's code page."""

import io
import sys

import click
from kvtools.ctl.app import Session, run_tree


def test_piped_output_is_utf_8_on_windows(monkeypatch):
    pipe = io.TextIOWrapper(io.BytesIO(), encoding="cp1252")
    tree = click.Group(commands=[click.Command("show", callback=lambda: click.echo("/設定"))])
    with monkeypatch.context() as windows:
        windows.setattr(sys, "stdout", pipe)
        windows.setattr(sys, "platform", "win32")
        code = run_tree(tree, "kvctl", ["show"], Session())
    assert (code, pipe.buffer.getvalue().decode()) == (0, "/設定\n")
