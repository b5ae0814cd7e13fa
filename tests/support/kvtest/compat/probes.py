"""Programs in four languages that connect as our guide says, and report each success and failure.

Their arguments are ``MODE PREFIX PAUSE_MS MEMBER...``. Each MEMBER, a decimal ID or "any", gets one client,
which connects again and again until it has reached that member. In the mode "send", a client keeps a lease of
30 s, and puts ``PREFIX/NUMBER/COUNT`` with a timeout of 5 s, one key at a time. In the mode "watch", it only
watches the keys of sender 0.

Each event is a line ``@ MILLISECONDS NUMBER KIND DETAIL``. The kinds are "ok", "failed", and "lost" for the
lease.
"""

import re
import shutil
import subprocess
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from kvtest.compat.examples import JARS, java_command, node_command
from kvtest.compat.foreign import CACHE
from kvtest.documents import ROOT

_SOURCES = ROOT / "tests/system/compat/probes"


class Event(NamedTuple):
    at_s: float
    client: int
    kind: str
    detail: str


def python_probe(python: str) -> list[str]:
    return [python, "-c", (_SOURCES / "probe.py").read_text()]


def build_probes(folder: Path, checkout: Path = ROOT) -> dict[str, list[str]]:
    """Return the commands for Go, Java and Node. Each uses ``connect`` of the checkout's example."""
    examples = checkout / "docs/examples"
    shutil.copytree(_SOURCES, folder, dirs_exist_ok=True)
    (folder / "tenant.go").write_text((examples / "tenant.go").read_text().replace("func main(", "func _("))
    subprocess.check_call(["go", "build", "-o", folder / "probe", *folder.glob("*.go")], cwd=CACHE / "go")
    subprocess.check_call(
        ["javac", "-cp", JARS, "-d", folder, examples / "Tenant.java", folder / "Probe.java"]
    )
    functions = (examples / "tenant.mjs").read_text().rpartition("\n}\n")[0]
    (folder / "connect.mjs").write_text(functions + "\n}\nexport { connect };\n")
    return {
        "go": [f"{folder}/probe"],
        "java": java_command(folder, "Probe"),
        "node": node_command(folder / "probe.mjs"),
    }


def events_in(output: str) -> list[Event]:
    lines = re.findall(r"^@ (\d+) (\d+) (\w+) ?(.*)\n", output, re.M)
    return [Event(int(ms) / 1000, int(client), kind, detail) for ms, client, kind, detail in lines]


def working_clients(events: list[Event], since_s: float) -> set[int]:
    return {event.client for event in events if event.kind == "ok" and event.at_s > since_s}


def longest_gap_s(events: list[Event], client: int, since_s: float) -> float:
    """The longest time between two successes, the second of which came after ``since_s``."""
    times_s = [event.at_s for event in events if (event.client, event.kind) == (client, "ok")]
    return max(end_s - start_s for start_s, end_s in pairwise(times_s) if end_s > since_s)
