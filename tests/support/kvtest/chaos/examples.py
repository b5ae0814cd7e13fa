"""Runs the programs of docs/examples during the faults. None may end, and all must work afterwards."""

import asyncio
import os
import subprocess
import sys
from contextlib import suppress
from itertools import count
from pathlib import Path

from kvclient import KvClientError
from kvclient.aio import Client
from kvtest.documents import ROOT
from kvtest.waiting import until

__all__ = ["Examples"]

_PROGRAMS = ("worker-1", "worker-2", "leader-1", "leader-2", "settings")
_SETTLE_S = 120.0


class Examples:
    def __init__(self, directory: Path) -> None:
        self._logs = {name: directory / f"example-{name}.log" for name in _PROGRAMS}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        #: The jobs whose put was acknowledged.
        self.jobs: list[str] = []

    async def run(self, client: Client, is_ending: asyncio.Event) -> None:
        """Start the programs, and give them jobs and settings."""
        for name, path in self._logs.items():
            script = ROOT / f"docs/examples/{name.partition('-')[0]}.py"
            arguments = [name] * (script.stem == "leader")
            variables = os.environ | {"KVCTL_ENDPOINTS": ",".join(client.endpoints)}
            with path.open("wb") as log:
                self._processes[name] = subprocess.Popen(
                    [sys.executable, script, *arguments], stdout=log, stderr=log, env=variables
                )
        numbers = count()
        while not is_ending.is_set():
            job = f"job-{next(numbers)}"
            with suppress(KvClientError):
                await client.put(f"jobs/{job}", job)
                self.jobs.append(job)
                await client.put("settings/latest", job)
            await asyncio.sleep(1)

    async def finish(self, client: Client) -> list[str]:
        """Check the programs on a healthy cluster, and end them. Return the problems."""

        async def jobs_are_done() -> bool:
            done = {*self._lines("worker-1"), *self._lines("worker-2")}
            return all(f"doing {job}" in done for job in self.jobs) and not await client.get_prefix("jobs/")

        async def settings_are_current() -> bool:
            stored = {record.key: record.text for record in await client.get_prefix("settings/")}
            return [line for line in self._lines("settings") if line.startswith("{")][-1:] == [str(stored)]

        async def one_leads() -> bool:
            said = [
                [line for line in self._lines(name) if line.endswith(" leads")][-1:] for name in _PROGRAMS
            ]
            return sum("no longer" not in line for last in said for line in last) == 1

        async def nothing_is_held() -> bool:
            return not (await client.get_prefix("leader/") or await client.get_prefix("locks/jobs/"))

        problems = [
            f"{name} has ended" for name, process in self._processes.items() if process.poll() is not None
        ]
        try:
            for condition in jobs_are_done, settings_are_current, one_leads:
                await until(condition, what=condition.__name__, timeout_s=_SETTLE_S)
            for process in self._processes.values():
                process.kill()
            await until(nothing_is_held, what="the examples' leases expire", timeout_s=_SETTLE_S)
        except TimeoutError as error:
            problems.append(str(error))
        return problems

    def close(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait()

    def _lines(self, name: str) -> list[str]:
        return self._logs[name].read_text().splitlines()
