"""Samples the cluster for the overview, once for all pages, and only while a page is open."""

import asyncio
import time
from collections import deque
from dataclasses import asdict
from typing import Final

from kvclient.errors import KvClientError, PermissionDeniedError
from kvnode.status import StatusCode

from kvtools.console.members import Members, health, is_login_refused
from kvtools.console.messages import Answers, Json, hex_id
from kvtools.console.metrics import Fetch, Metrics, Scraper, version_for_people
from kvtools.console.store import Store
from kvtools.load.survey import fullest_quotas
from kvtools.load.view import quota_line

__all__ = ["Monitor"]

_STATUS_EVERY_S: Final = 0.4
_SAMPLE_EVERY_S: Final = 1.0
_QUOTAS_EVERY_S: Final = 5.0
_PROBE_TIMEOUT_S: Final = 2.0
_MAX_SAMPLE_GAP_S: Final = 10.0
_OVERLOADED: Final = (StatusCode.DEADLINE_EXCEEDED, StatusCode.RESOURCE_EXHAUSTED)
_KEPT_SAMPLES: Final = 300
_KEPT_EVENTS: Final = 20


class Monitor:
    """The state of the members, five minutes of samples, and the latest events."""

    def __init__(self, store: Store, fetch: Fetch) -> None:
        self._store = store
        self._scraper = Scraper(fetch)
        self._members = Members(store.client)
        self._rows: list[Json] = []
        self._revision_and_time = (0, 0.0)
        self._metrics: dict[str, Metrics] = {}
        #: By member ID, the last metrics since the member began to answer.  None if it has served none.
        self._last_metrics: dict[str, Metrics | None] = {}
        self._failure = ""
        self._refusal = ""
        self._is_slow = False
        self._samples: deque[Json] = deque(maxlen=_KEPT_SAMPLES)
        self._events: deque[Json] = deque(maxlen=_KEPT_EVENTS)
        self._quotas: list[Json] = []
        self._open_pages = 0
        self._has_open_pages = asyncio.Event()
        self._updated = asyncio.Event()

    async def run(self) -> None:
        """Sample until cancelled.  Separate loops keep a slow read from delaying the status."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._poll_members())
            tasks.create_task(self._sample_traffic())
            tasks.create_task(self._poll_quotas())

    async def overview(self) -> Answers:
        """Answer after each round with the state, and with the samples that this page doesn't have yet."""
        self._open_pages += 1
        self._has_open_pages.set()
        sent_s = 0.0
        try:
            while True:
                await self._updated.wait()
                samples = [sample for sample in self._samples if sample["time"] > sent_s]
                sent_s = samples[-1]["time"] if samples else sent_s
                yield {
                    "health": health(self._rows, self._failure, is_slow=self._is_slow, refusal=self._refusal),
                    "is_login_refused": bool(self._refusal),
                    "has_quorum": self._store.has_quorum,
                    "cluster": hex_id(self._members.cluster_id),
                    "revision": self._members.revision,
                    "members": self._rows,
                    "quotas": self._quotas,
                    "samples": samples,
                    "events": list(self._events),
                }
        finally:
            self._open_pages -= 1
            if not self._open_pages:
                self._has_open_pages.clear()

    async def _poll_members(self) -> None:
        while await self._has_open_pages.wait():
            rows = await self._members.ask()
            for row in rows:
                # etcd before 3.6 has its quota only among its metrics.
                if row.get("quota") == 0 and row["endpoint"] in self._metrics:
                    row["quota"] = self._metrics[row["endpoint"]].quota_bytes
            self._name_versions(rows)
            self._record_events(rows)
            self._rows = rows
            if any("term" in row for row in rows):
                self._revision_and_time = (self._members.revision, time.monotonic())
            self._updated.set()
            self._updated = asyncio.Event()
            await asyncio.sleep(_STATUS_EVERY_S)

    async def _poll_quotas(self) -> None:
        while await self._has_open_pages.wait():
            quotas = await fullest_quotas(self._store.client)
            self._quotas = [
                asdict(quota_line(quota)) | {"share": min(quota.used_ratio, 1)} for quota in quotas
            ]
            await asyncio.sleep(_QUOTAS_EVERY_S)

    def _name_versions(self, rows: list[Json]) -> None:
        """Add ``runs`` to the rows.  A member that doesn't answer may come back with another version."""
        answering = {row["id"]: row for row in rows if "version" in row}
        self._last_metrics = {name: last for name, last in self._last_metrics.items() if name in answering}
        for name, last in self._last_metrics.items():
            answering[name]["runs"] = version_for_people(answering[name]["version"], last)

    def _note_versions(self, metrics: dict[str, Metrics]) -> None:
        for row in self._rows:
            self._last_metrics.setdefault(row["id"], None)
            if found := metrics.get(row["endpoint"]):
                self._last_metrics[hex_id(found.member_id) or row["id"]] = found

    def _record_events(self, rows: list[Json]) -> None:
        before = {row["id"]: row for row in self._rows}
        events = []
        for row in rows if before else ():
            name = row["name"] or row["id"]
            old = before.pop(row["id"], None)
            if old is None:
                events.append(("good", f"{name} was added"))
            elif row["role"] != old["role"]:
                if row["role"] == "no answer":
                    events.append(("bad", f"{name} stopped answering"))
                elif row["role"] == "leader":
                    events.append(("good", f"{name} leads in term {row['term']}"))
                elif old["role"] == "no answer":
                    events.append(("good", f"{name} answers again"))
        events += [("warning", f"{old['name'] or old['id']} was removed") for old in before.values()]
        self._events.extendleft({"time": time.time(), "level": level, "text": text} for level, text in events)

    async def _sample_traffic(self) -> None:
        last_s = 0.0
        last_revision = (0, 0.0)
        while await self._has_open_pages.wait():
            if time.monotonic() - last_s > _MAX_SAMPLE_GAP_S:
                # Sampling has just started or resumed, so wait for a fresh status.  `_probe` checks whether
                # the revision advances, and would mistake an update of a stale revision for progress.
                await self._updated.wait()
            due_s = time.monotonic() + _SAMPLE_EVERY_S
            # Probe first and scrape afterwards, because rendering the metrics would delay the probe.
            sample: Json = {"read_ms": await self._probe(), "time": time.time()}
            now_s = time.monotonic()
            revision = self._revision_and_time
            up = [row["endpoint"] for row in self._rows if row["role"] not in ("no answer", "not started")]
            metrics = await self._scraper.read(up)
            # Sampling pauses while no page is open.  Omit the rates from the first sample after a pause,
            # because they would be averages over the whole pause.
            if now_s - last_s < _MAX_SAMPLE_GAP_S:
                sample |= _rates(self._metrics, metrics, now_s - last_s)
            if 0 < revision[1] - last_revision[1] < _MAX_SAMPLE_GAP_S:
                sample["writes"] = max(revision[0] - last_revision[0], 0) / (revision[1] - last_revision[1])
            self._samples.append(sample)
            self._note_versions(metrics)
            self._metrics = metrics
            last_s = now_s
            last_revision = revision
            await asyncio.sleep(due_s - time.monotonic())

    async def _probe(self) -> float | None:
        """Time a linearizable read in ms, or return None if it fails.

        Also update ``store.has_quorum`` and the failure that the overview shows.
        """
        key = self._store.readable[0].key if self._store.readable else b""
        begun_s = time.monotonic()
        revision = self._members.revision
        try:
            await self._store.client.range(key or b"\x00", count_only=True, timeout_s=_PROBE_TIMEOUT_S)
        except PermissionDeniedError:
            pass  # A refusal counts as healthy, as in `kvctl endpoint health`.
        except KvClientError as error:
            self._refusal = error.text if is_login_refused(error) else ""
            if self._refusal:  # This says nothing about the quorum.
                self._store.has_quorum = True
                return None
            # If the revision has advanced, the cluster has a quorum and is merely slow.
            self._is_slow = error.code in _OVERLOADED and 0 < revision < self._members.revision
            self._failure = "" if self._is_slow else error.text
            self._store.has_quorum = self._is_slow
            return None
        self._failure = self._refusal = ""
        self._store.has_quorum = True
        self._is_slow = False
        return (time.monotonic() - begun_s) * 1000


def _by_member(by_endpoint: dict[str, Metrics]) -> dict[str, Metrics]:
    return {str(metrics.member_id or endpoint): metrics for endpoint, metrics in by_endpoint.items()}


def _rates(before: dict[str, Metrics], now: dict[str, Metrics], elapsed_s: float) -> Json:
    before, now = _by_member(before), _by_member(now)
    # The counters of a member that has restarted begin at zero.
    pairs = [
        (before[name], new) for name, new in now.items() if name in before and new.reads >= before[name].reads
    ]
    if not pairs:
        return {}
    reads = sum(new.reads - old.reads for old, new in pairs) - 1  # without the probe
    syncs_s = [
        (new.sync_s - old.sync_s) / (new.syncs - old.syncs) for old, new in pairs if new.syncs > old.syncs
    ]
    return {"reads": max(reads, 0) / elapsed_s, "sync_ms": max(syncs_s) * 1000 if syncs_s else None}
