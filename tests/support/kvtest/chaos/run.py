"""One run: load and faults for a while, then checks of everything that was recorded."""

import asyncio
import gc
import json
import time
from collections.abc import Coroutine, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from kvclient import FutureRevisionError, KvClientError, prefix
from kvclient.aio import Client, Watcher
from kvclient.keys import everything
from kvtest.chaos import checks, linear
from kvtest.chaos.clients import LEASE_PREFIX, Load, recorded
from kvtest.chaos.clock import Clock
from kvtest.chaos.cluster import Cluster
from kvtest.chaos.examples import Examples
from kvtest.chaos.history import Change, History
from kvtest.chaos.nemesis import FAULTS, Nemesis
from kvtest.chaos.quotas import NoisyClient, check_usage
from kvtest.chaos.recipes import Recipes
from kvtest.commands import run_kvctl
from kvtest.processes import MemberProcess
from kvtest.waiting import until

__all__ = ["Outcome", "Settings", "judge_history", "judge_members", "run"]

_SETTLE_S = 120.0
#: Problems shown for each check. The saved history has the rest.
_SHOWN = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The parameters of a run."""

    minutes: float
    members: int
    seed: int
    directory: Path
    readers: int = 0
    """Readers, in addition to the ``members``, which vote."""
    disk_mib: int = 1280
    """The state reaches 350 MiB, and a member that receives a snapshot needs room for two."""
    pause_s: float = 0.08
    """Longest pause between two calls of a client."""
    kinds: tuple[str, ...] = tuple(FAULTS)
    former: Path | None = None
    """Checkout of an earlier version, from which the members are upgraded."""

    @property
    def title(self) -> str:
        readers = f" and {self.readers} reader{'s' * (self.readers > 1)}" if self.readers else ""
        return f"{self.members} members{readers}, {self.minutes:g} minutes, seed {self.seed}"


@dataclass(slots=True)
class Outcome:
    """What a run recorded, and the problems found in it."""

    settings: Settings
    history: History
    delay: str = ""
    has_clock: bool = False
    problems: dict[str, list[str]] = field(default_factory=dict)
    counts: dict[str, int] = field(default_factory=dict)

    def add(self, check: str, problems: Iterable[str]) -> None:
        """Add the problems that a check has found."""
        self.problems.setdefault(check, []).extend(problems)

    @property
    def violations(self) -> list[str]:
        return [
            f"{check}: {problem}"
            for check, problems in self.problems.items()
            for problem in problems[:_SHOWN]
        ]


async def run(settings: Settings) -> Outcome:
    """Run and check. All members have ended when this returns."""
    history = History()
    clock = Clock.build()
    outcome = Outcome(settings, history)
    cluster = Cluster(
        settings.members,
        settings.directory,
        seed=settings.seed,
        disk_mib=settings.disk_mib,
        clock=clock,
        former=settings.former,
        readers=settings.readers,
    )
    outcome.delay, outcome.has_clock = cluster.network.delay, clock is not None
    load = Load(history, cluster.endpoints, settings.seed, pause_s=settings.pause_s)
    nemesis = Nemesis(cluster, history, settings.seed, settings.directory, list(settings.kinds))
    noisy = NoisyClient(settings.seed)
    examples = Examples(settings.directory)
    recipes = Recipes()
    try:
        await cluster.start()
        load.service = cluster.network.add_service(2379)
        load.start()
        load.add(noisy.run)
        load.add(examples.run)
        for name in "abc":
            load.add(partial(recipes.work, name))
        try:
            await _until_one_ends(nemesis.run(settings.minutes * 60), nemesis.look_after(), load)
        except (TimeoutError, RuntimeError) as error:
            outcome.add("members serve again", [str(error)])
        do_all_serve = not outcome.violations
        outcome.add("members recover and exit as they should", nemesis.problems)
        if do_all_serve:
            outcome.add("clients end", await load.finish_calls())
            cluster.network.heal()
            await cluster.until_healthy()
            outcome.add("the examples work", await examples.finish(cluster.client))
            outcome.counts["jobs done by the examples"] = len(examples.jobs)
            outcome.add("the recipes work", await recipes.finish(cluster.client))
            outcome.counts["atomic updates"] = recipes.done.total()
            await _at_peace(cluster, load, nemesis, outcome)
            outcome.add("the recipes work", recipes.check_views(checks.Reference(history.watches).changes))
            outcome.add("quotas hold", noisy.check(checks.Reference(history.watches)))
            outcome.counts["writes refused by quotas"] = len(noisy.refused)
    finally:
        examples.close()
        await cluster.close()
        history.save(settings.directory)
        if outcome.violations:
            cluster.keep_data()
    return outcome


async def _freeze_history() -> None:
    """Exclude the history from garbage collection. It only grows, and scanning it takes seconds."""
    while True:
        gc.collect(1)
        gc.freeze()
        await asyncio.sleep(2.0)


async def _until_one_ends(
    faults: Coroutine[None, None, None], upkeep: Coroutine[None, None, None], load: Load
) -> None:
    """Cause faults and do maintenance until the time is up or a client fails by itself."""
    going_on = (faults, upkeep, load.first_failure(), _freeze_history())
    tasks = [asyncio.create_task(each) for each in going_on]
    done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    for task in done:
        task.result()


async def _at_peace(cluster: Cluster, load: Load, nemesis: Nemesis, outcome: Outcome) -> None:
    """Check the cluster after all faults are healed and all writes have ended."""
    history = outcome.history

    async def leases_are_gone() -> bool:
        return not (await cluster.client.range(prefix(LEASE_PREFIX), count_only=True)).count

    begun_s = time.monotonic()
    try:
        await until(leases_are_gone, what="keys of abandoned leases disappear", timeout_s=_SETTLE_S)
    except TimeoutError as error:
        outcome.add("leases end", [str(error)])
    outcome.counts["last lease gone after, s"] = int(time.monotonic() - begun_s)
    # The history must reach the snapshot's revision, so the snapshot comes first.
    snapshot = nemesis.snapshot or await nemesis.save_snapshot(cluster.endpoints[0])
    revision = (await cluster.client.range(everything(), count_only=True, limit=1)).header.revision
    outcome.add("watches catch up", await load.finish_watches(revision))
    judge_history(outcome)
    reference = checks.Reference(history.watches)
    await judge_members(cluster.client, [host.member for host in cluster.hosts.values()], revision, outcome)
    for host in cluster.hosts.values():
        outcome.add("usage equals a recount", await check_usage(host.member))
    outcome.add("no alarm is left", await _alarms(cluster.client))
    for host in cluster.readers:
        outcome.add("readers are ready again", await _ready(host.member))
    outcome.add("a snapshot restores", await _restore(snapshot, outcome.settings.directory, reference))
    outcome.counts["revisions"] = revision


async def judge_members(
    client: Client, members: Sequence[MemberProcess], revision: int, outcome: Outcome
) -> None:
    """Compare what each member has stored up to ``revision`` with the history."""
    reference = checks.Reference(outcome.history.watches)
    expected = reference.state(revision)
    for member in members:
        outcome.add("every member has all writes", await _holds(member, revision, expected))
    hashes = {member.name: await _hash(client, member, revision) for member in members}
    first = max(2, *(compacted + 1 for _, compacted in hashes.values()))
    outcome.add("equal hashes", [f"{hashes}"] if len(set(hashes.values())) > 1 else [])
    for member in members:
        received = await _replay(member, first, revision)
        right = [(each, list(reference.changes[each])) for each in sorted(received)]
        outcome.add(
            "every member's own history",
            []
            if sorted(received.items()) == right
            else [f"{member.name}'s differs from what watches received"],
        )
        missing = [each for each in range(first, revision + 1) if each not in received]
        outcome.add("every member's own history", [f"{member.name} lacks {missing[:5]}"] if missing else [])


def judge_history(outcome: Outcome, *, has_porcupine: bool = True) -> None:
    """Make all checks that need only the history."""
    history = outcome.history
    reference = checks.Reference(history.watches)
    outcome.add("watches of everything agree", reference.problems)
    for watch in history.watches:
        outcome.add("watches: ordered, unique, whole, complete", checks.check_watch(watch, reference))
    outcome.add("no acknowledged write lost", checks.check_acknowledged(history.calls, reference))
    outcome.add(
        "no write done twice or without a client", checks.check_at_most_once(history.calls, reference)
    )
    outcome.add("revisions in the order of the calls", checks.check_order(history.calls))
    outcome.add("no lease ends early", checks.check_leases(history.leases, history.watches))
    outcome.add("one holder of the lock", checks.check_holds(history.holds))
    outcome.add("one holder of the lock", checks.check_fence(reference.changes))
    if has_porcupine:
        checked = [call for call in history.calls if call.group != checks.FENCE_KEY.rpartition("/")[0]]
        verdict = linear.check(checked, outcome.settings.directory)
        outcome.add("linearizable (porcupine)", verdict.problems)
        outcome.counts |= {"calls checked by porcupine": verdict.calls, "groups of keys": verdict.groups}
    outcome.counts |= {
        "events watched": sum(len(events) for watch in history.watches for _, events in watch.batches),
        "progress reports to watches": sum(len(watch.bookmarks) for watch in history.watches),
        "watches resumed": sum(watch.resumptions for watch in history.watches),
        "watches cut off by compaction": sum(len(watch.gaps) for watch in history.watches),
        "leases": len(history.leases),
        "lease renewals": sum(len(lease.renewals) - 1 for lease in history.leases),
        "lock acquisitions": len(history.holds),
    }


async def _holds(member: MemberProcess, revision: int, expected: dict[str, str]) -> list[str]:
    """Compare everything that a member stores with the expected content, once it has caught up."""
    async with Client(member.client_url, timeout_s=10.0) as client:
        # A linearizable read waits until the member has caught up.
        await client.range(everything(), count_only=True, limit=1)
        found: dict[str, str] = {}
        async for page in client.pages(everything(), revision=revision):
            found |= {pair.key.decode(): recorded(pair.value) for pair in page.kvs}
    if found == expected:
        return []
    wrong = sorted(key for key in {*found, *expected} if found.get(key) != expected.get(key))
    return [f"{member.name} has {key}={found.get(key)!r}, expected {expected.get(key)!r}" for key in wrong]


async def _ready(member: MemberProcess) -> list[str]:
    try:
        await asyncio.to_thread(member.wait_ready, _SETTLE_S)
    except (TimeoutError, RuntimeError) as error:
        return [str(error)]
    return []


async def _alarms(client: Client) -> list[str]:
    """The alarms that remain after some time."""

    async def are_none() -> bool:
        return not (await client.maintenance.alarms()).alarms

    try:
        await until(are_none, what="alarms end", timeout_s=_SETTLE_S)
    except TimeoutError:
        return [str(alarm) for alarm in (await client.maintenance.alarms()).alarms]
    return []


async def _hash(client: Client, member: MemberProcess, revision: int) -> tuple[int, int]:
    async with asyncio.timeout(_SETTLE_S):
        while True:
            try:
                answer = await client.maintenance.hash_kv(
                    member.client_url, revision=revision, timeout_s=30.0
                )
                return answer.hash, answer.compact_revision
            except FutureRevisionError:
                await asyncio.sleep(0.1)


async def _replay(member: MemberProcess, first: int, last: int) -> dict[int, list[Change]]:
    """The changes between two revisions, according to the member's own history."""
    received: dict[int, list[Change]] = {}
    if first > last:
        return received
    async with (
        Client(member.client_url, timeout_s=10.0) as client,
        client.watch_batches(everything(), start_revision=first) as watcher,
        asyncio.timeout(_SETTLE_S),
    ):
        await _collect(watcher, last, received)
    return {revision: changes for revision, changes in received.items() if revision <= last}


async def _collect(watcher: Watcher, last: int, received: dict[int, list[Change]]) -> None:
    async for batch in watcher:
        for event in batch.events:
            value = None if event.type else recorded(event.kv.value)
            received.setdefault(event.kv.mod_revision, []).append(Change(event.kv.key.decode(), value))
        if received and max(received) >= last:
            return


async def _restore(snapshot: Path, directory: Path, reference: checks.Reference) -> list[str]:
    """Restore a snapshot and compare the new member's content with the history at the file's revision."""
    status = await asyncio.to_thread(run_kvctl, [], "snapshot", "status", str(snapshot), "-w", "json")
    if status.code != 0:
        return [f"the snapshot can't be read: {status.error_text}"]
    # Not the new member's current revision: leases expire there, which the history doesn't know.
    revision = json.loads(status.text)["revision"]
    member = MemberProcess("restored", directory)
    done = await asyncio.to_thread(
        run_kvctl,
        [],
        *("snapshot", "restore", str(snapshot), "--data-dir", str(member.data_dir), "--name", member.name),
        *("--initial-cluster", f"{member.name}={member.peer_url}", "--initial-cluster-token", "restored"),
        *("--initial-advertise-peer-urls", member.peer_url),
    )
    if done.code != 0:
        return [f"the snapshot is refused: {done.error_text}"]
    member.flags["initial-cluster-token"] = "restored"
    member.start()
    try:
        await asyncio.to_thread(member.wait_serving)
        return await _holds(member, revision, reference.state(revision)) + await check_usage(member)
    except (TimeoutError, RuntimeError, KvClientError) as error:
        return [f"the snapshot could not be used: {error}"]
    finally:
        member.kill()
