"""Two clusters and the follower between them, as processes on this machine."""

import asyncio
import random
from collections.abc import AsyncIterator, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from kvclient._services.client import Client
from kvclient.keys import everything
from kvtest.chaos.clients import Load
from kvtest.chaos.history import History, WatchLog
from kvtest.chaos.run import Outcome, Settings, judge_history
from kvtest.following import FollowerProcess, eventually
from kvtest.moves.clients import watch_one_stream
from kvtest.processes import ClusterProcesses, MemberProcess

__all__ = ["Stage", "staged"]


@dataclass(kw_only=True)
class Stage:
    """What a run works with. The follower doesn't run yet."""

    outcome: Outcome
    chance: random.Random
    old: ClusterProcesses
    new: ClusterProcesses
    source: Client
    target: Client
    follower: FollowerProcess
    has_porcupine: bool
    tasks: list[asyncio.Task[Any]] = field(default_factory=list)

    def begin(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start a task that ends with the run at the latest."""
        self.tasks.append(asyncio.create_task(work))
        return self.tasks[-1]

    def watch(self, member: MemberProcess) -> tuple[WatchLog, asyncio.Task[None]]:
        """Watch all keys from the first revision on, through one stream."""
        log = WatchLog(f"one stream from {member.name}", "", "", 1)
        return log, self.begin(watch_one_stream(member, log))

    async def finish(self, load: Load, client: Client) -> int:
        """End the load, and check its history. Return the revision up to which all watches have come."""
        outcome, watches = self.outcome, self.outcome.history.watches
        outcome.add("clients end", await load.finish_calls())
        revision = (await client.range(everything(), count_only=True)).header.revision
        outcome.add("watches catch up", await load.finish_watches(revision))
        # Leases go on expiring, so a watch of some keys may have come further than those of all keys.
        last = max(watch.known_revision for watch in watches)
        rest = WatchLog("the last changes", "", "", revision)
        member = (self.new if client is self.target else self.old)[0]
        watching = self.begin(watch_one_stream(member, rest))

        async def has_all() -> bool:
            return rest.known_revision >= last

        await eventually(has_all, f"a watch receives revision {last}")
        watching.cancel()
        watches.append(rest)
        judge_history(outcome, has_porcupine=self.has_porcupine)
        outcome.counts["calls"] = len(outcome.history.calls)
        return revision


@asynccontextmanager
async def staged(
    settings: Settings, source: str | None, *flags: str, has_porcupine: bool
) -> AsyncIterator[Stage]:
    """Start a cluster of the program ``source`` or of kvnode, and an empty one. ``flags`` go to kvctl."""
    directory, history = settings.directory, History()
    async with AsyncExitStack() as stack:
        clusters = []
        for name, command, own in (
            ("old", source and [source], {}),
            ("new", None, {"wait-for-fill": "true"}),
        ):
            (directory / name).mkdir()
            if not command:  # The checks need the history, which a forced switch compacts at level 3.
                own = {"max-feature-level": "2", **own}
            cluster = ClusterProcesses(
                directory / name, settings.members, flags=own, command=command, token=name
            )
            stack.callback(cluster.stop)
            clusters.append(cluster)
        await asyncio.gather(*(asyncio.to_thread(cluster.start) for cluster in clusters))
        old, new = clusters
        stage = Stage(
            outcome=Outcome(settings, history),
            chance=random.Random(settings.seed),
            old=old,
            new=new,
            source=await stack.enter_async_context(Client(old.endpoints, timeout_s=30.0)),
            target=await stack.enter_async_context(Client(new.endpoints, timeout_s=30.0)),
            follower=FollowerProcess(old.endpoints, new.endpoints, directory / "follower.log", *flags),
            has_porcupine=has_porcupine,
        )
        stack.callback(stage.follower.kill)
        stack.callback(history.save, directory)
        try:
            yield stage
        finally:
            for task in stage.tasks:
                task.cancel()
            await asyncio.gather(*stage.tasks, return_exceptions=True)
