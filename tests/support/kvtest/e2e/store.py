"""The kvnode members in which the lab's API server stores its data."""

import base64
import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kvtest.commands import run_kvctl
from kvtest.e2e.kubernetes import eventually

LOG_LINES = 40


@dataclass(frozen=True, slots=True)
class Store:
    """The members, by number. ``lab`` is the path of the lab's command."""

    lab: str

    @property
    def urls(self) -> list[str]:
        return self._run("etcd-urls").strip().split(",")

    def leader(self) -> int:
        """Wait for a leader and return its number."""

        def probe() -> list[int]:
            statuses = [answer["Status"] for answer in self._kvctl("endpoint", "status")]
            return [
                number
                for number, status in enumerate(statuses)
                if status["leader"] == status["header"]["member_id"]
            ]

        return eventually("the store has a leader", probe, 30)[0]

    def kill(self, number: int) -> None:
        """Kill a member with SIGKILL. It stays down until a test starts it."""
        self._run("etcd-stop", str(number))

    def start(self, number: int) -> None:
        self._run("etcd-start", str(number))

    def wait_settled(self) -> None:
        """Wait until every member serves."""

        def probe() -> bool:
            return [answer["health"] for answer in self._kvctl("endpoint", "health")] == [True] * len(
                self.urls
            )

        eventually("all members of the store are healthy", probe, 60)

    def wait_equal(self) -> None:
        """Wait until all members have the same hash. During a compaction, they may differ."""

        def probe() -> bool:
            answers = self._kvctl("endpoint", "hashkv", "--rev", str(self._reached_revision()))
            hashes = [answer["HashKV"] for answer in answers]
            kinds = {(each["hash"], each["compact_revision"]) for each in hashes}
            return (len(hashes), len(kinds)) == (len(self.urls), 1)

        eventually("all members of the store have the same hash", probe, 30)

    def counts(self, prefix: str) -> list[int]:
        """Return the number of keys that each member has stored itself, once it has applied all writes."""
        counts = []
        for url in self.urls:
            done = run_kvctl(
                [url], "get", prefix, "--prefix", "--count-only", "--command-timeout=30s", "-w", "json"
            )
            counts.append(int(json.loads(done.stdout)["count"]))
        return counts

    @contextmanager
    def quota(self, prefix: str, *limits: str) -> Iterator[None]:
        """Set a rule for the time of the block. All later tests need this store, so the rule must go."""

        def is_removed() -> bool:
            self._kvctl("quota", "delete", prefix)
            return bool(self._kvctl("quota", "list") == {"rules": []})

        try:
            done = run_kvctl(self.urls, "quota", "set", prefix, *limits, "--command-timeout=20s")
            assert done.code == 0, done.error_text
            yield
        finally:
            eventually("the store has no quota", is_removed, 120)

    def top(self) -> dict[str, Any]:
        """Return a report of `kvctl top` in which no member is missing."""

        def probe() -> Any:
            report = self._kvctl("top", "--limit=100")
            return report and report["is_complete"] and report

        return dict(eventually("all members report their load", probe, 60))

    def compacted_revision(self) -> int:
        """Return the revision up to which the API server last asked to compact, or 0."""
        answer = json.loads(run_kvctl(self.urls, "get", "compact_rev_key", "-w", "json").stdout)
        return int(base64.b64decode(answer["kvs"][0]["value"])) if "kvs" in answer else 0

    def has_compacted(self, revision: int) -> bool:
        """Return whether all members have compacted a revision."""
        done = [
            run_kvctl([url], "get", "compact_rev_key", f"--rev={revision}", "--consistency=s")
            for url in self.urls
        ]
        return all("required revision has been compacted" in each.error_text for each in done)

    def processes(self) -> dict[str, int | None]:
        """Return the process IDs in the lab without those of the members, or None if it has ended."""
        return {
            process["name"]: process["pid"] if process["runs"] else None
            for process in json.loads(self._run("processes"))
            if not process["name"].startswith("etcd-")
        }

    def log_tails(self) -> str:
        """Return the ends of the logs of the members and of the API server."""
        parts = []
        for process in json.loads(self._run("processes")):
            if process["name"].startswith(("etcd-", "kube-apiserver")):
                lines = Path(process["log"]).read_text(errors="replace").splitlines()[-LOG_LINES:]
                parts.append("\n".join([f"=== log of {process['name']}", *lines]))
        return "\n".join(parts)

    def _reached_revision(self) -> int:
        """Return the latest revision that every member has reached."""
        return min(answer["Status"]["header"]["revision"] for answer in self._kvctl("endpoint", "status"))

    def _kvctl(self, *arguments: str) -> Any:
        done = run_kvctl(self.urls, *arguments, "--command-timeout=20s", "-w", "json")
        return json.loads(done.stdout or b"[]")

    def _run(self, *arguments: str) -> str:
        done = subprocess.run(
            [self.lab, *arguments], check=True, timeout=120, stdout=subprocess.PIPE, text=True
        )
        return done.stdout
