"""Draws docs/pictures: what kvnode and kvctl print in a terminal.

`make pictures` runs this. The ports that the documents use must be free.
"""

import asyncio
import contextlib
import io
import itertools
import re
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from kvclient import Credentials
from kvclient._services.client import Client
from kvtest.documents import ROOT
from kvtest.terminal import in_terminal
from kvtest.waiting import wait_until
from kvtools.load.report import GROWTH_S
from kvtools.local import LocalCluster
from rich.console import Console
from rich.text import Text

__all__: list[str] = []

_FOLDER = ROOT / "docs/pictures"
_COLUMNS = 80
#: For each user: its prefix, its puts per second, the bytes of a value, and the number of its keys.
_WORKLOADS = {
    "importer": ("/apps/imports/", 150, 8000, 10**6),
    "shop": ("/apps/shop/", 12, 600, 120),
    "scheduler": ("/apps/jobs/", 4, 200, 15),
}
_PROGRAMS = Path(sys.executable).parent


def _draw(name: str, command: str, output: str) -> None:
    """Write the picture of a terminal in which ``command`` has printed ``output``."""
    console = Console(record=True, width=_COLUMNS, file=io.StringIO())
    console.print(f"[bold]$ {command}[/bold]", highlight=False)
    console.print(Text.from_ansi(output.replace("\r\n", "\n").rstrip()))
    svg = console.export_svg(title="", unique_id=name)
    # Remove the link to a web font: the reader's own font is good enough.
    svg = re.sub(r"@font-face \{.*?\}\s*", "", svg, flags=re.DOTALL).replace("Fira Code,", "")
    (_FOLDER / f"{name}.svg").write_text("\n".join(map(str.rstrip, svg.splitlines())) + "\n")


def _member(name: str, names: str, directory: Path) -> list[str]:
    """Return the command of the tutorial that starts a member."""
    first = names.index(name) + 1
    client, peer = f"http://127.0.0.1:{first}2379", f"http://127.0.0.1:{first}2380"
    cluster = ",".join(f"{each}=http://127.0.0.1:{number}2380" for number, each in enumerate(names, 1))
    return [
        *(str(_PROGRAMS / "kvnode"), "--name", name, "--data-dir", str(directory / name)),
        *("--listen-client-urls", client, "--advertise-client-urls", client),
        *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
        *("--initial-cluster", cluster),
    ]


def _output(command: Sequence[str], last_words: str) -> str:
    """Return what a command prints in a terminal, up to the line with ``last_words``."""
    with in_terminal(command, columns=_COLUMNS) as running:
        wait_until(lambda: re.search(f"{last_words}.*\n", running.text) is not None, what=last_words)
        return running.text


async def _work(endpoint: str, user: str) -> None:
    folder, rate, size_bytes, keys = _WORKLOADS[user]
    async with Client(endpoint, credentials=Credentials(user, user), timeout_s=60) as client:
        for first in itertools.count(0, rate):
            names = [f"{folder}{number % keys}" for number in range(first, first + rate)]
            puts = [client.put(name, bytes(size_bytes)) for name in names]
            gets = [client.get(name) for name in 2 * names if user != "importer"]
            # The quota refuses some of them.
            await asyncio.gather(*puts, *gets, asyncio.sleep(1), return_exceptions=True)


async def _top_under_load(endpoints: Sequence[str]) -> str:
    async with Client(endpoints, timeout_s=60) as client:
        await client.quotas.set("/apps/*/", max_keys=2000, max_bytes=50_000_000)
        for user in ("root", *_WORKLOADS):
            await client.auth.add_user(user, user)
            await client.auth.grant_role(user, "root")
        await client.auth.enable()
    users = asyncio.gather(*map(_work, endpoints, _WORKLOADS))
    await asyncio.sleep(GROWTH_S)
    command = [
        str(_PROGRAMS / "kvctl"),
        "--endpoints",
        endpoints[0],
        "--user=root:root",
        "--dial-timeout=60s",
        "top",
        "--once",
    ]
    with in_terminal(command, columns=_COLUMNS) as running:
        assert await asyncio.to_thread(running.wait) == 0, running.text
    users.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await users
    return running.text


def draw_top() -> None:
    with LocalCluster(3, flags={"bcrypt-cost": "4"}) as cluster:
        _draw("top", "kvctl top --once", asyncio.run(_top_under_load(cluster.endpoints)))


def main() -> None:
    _FOLDER.mkdir(exist_ok=True)
    draw_top()
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as members:
        command = [str(_PROGRAMS / "kvnode"), "--data-dir", f"{directory}/kvnode"]
        printed = _output(command, "Press Ctrl-C")
        # Show the paths as in an activated environment.
        printed = printed.replace(directory, "/tmp").replace(f"{_PROGRAMS}/", "")
        _draw("kvnode", "kvnode --data-dir /tmp/kvnode", printed)

        started = [
            members.enter_context(in_terminal(_member(name, "abc", Path(directory)))) for name in "abc"
        ]
        for member in started:
            wait_until(lambda member=member: "is ready" in member.text, what="a member is ready")
        endpoints = "127.0.0.1:12379,127.0.0.1:22379,127.0.0.1:32379"
        command = [str(_PROGRAMS / "kvctl"), "--endpoints", endpoints, "--dial-timeout=60s", "status"]
        _draw("status", "kvctl status", _output(command, "╯"))


if __name__ == "__main__":
    main()
