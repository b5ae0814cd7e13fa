"""A second Kubernetes applies production's manifests, and does what it likes. Production must not notice.

Meanwhile production's archiver and operator come and go. In the end production is lost, and must come back
with its own data. Or it fails over to the second site, and must notice that when it returns.
"""

import random
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from kvoperator.clients.kube import CLAIMS, CLUSTERS, JOBS, PODS, SECRETS, SERVICES, STATEFUL_SETS
from kvoperator.model.names import LABEL_SERVING
from kvtest.operator import advice
from kvtest.operator.archiver import BACKUP
from kvtest.operator.seeds import hunt
from kvtest.operator.shared_bucket import Bucket, BucketWorld, shared_bucket
from kvtest.operator.specs import OPEN
from kvtest.operator.world import NAME, NAMESPACE, InvariantError
from kvtools.backup.plan import Request, plan_restore
from kvtools.backup.succession import Archives
from kvtools.stores import open_store

__all__ = ["DRILL", "PRODUCTION", "Sites", "play", "serves"]

PRODUCTION = OPEN | {"backup": BACKUP | {"autoRestore": True}}
DRILL = OPEN | {"backup": BACKUP, "bootstrap": {"restore": {"archive": BACKUP["target"]}}}
_MANIFESTS = (PRODUCTION, PRODUCTION, DRILL, OPEN | {"backup": BACKUP})


def serves(world: BucketWorld) -> bool:
    service = world.kube.find(SERVICES, NAMESPACE, NAME)
    is_open = service is not None and service["spec"]["selector"][LABEL_SERVING] == "true"
    return is_open and world.cluster is not None and world.has_quorum() and not world.cluster.own_fence


def _reason(world: BucketWorld) -> str:
    return "" if world.is_deleted() else world.condition("Ready").get("reason", "")


class Sites:
    def __init__(self, bucket: Bucket, seed: int) -> None:
        self.bucket, self.seed, self.random = bucket, seed, random.Random(seed)
        self.production, self.second = BucketWorld(bucket, seed, PRODUCTION), BucketWorld(bucket, seed, {})
        self.second.lose_namespace()
        self.has_operator = True
        self.must_serve = False
        self.story: list[str] = []

    def require(self, holds: object, what: str) -> None:
        if not holds:
            reasons = [world.is_deleted() or world.condition("Ready") for world in self.bucket.worlds]
            raise InvariantError(f"seed {self.seed}: {what}. After {self.story}. {reasons}")

    async def turns(self, count: int) -> None:
        for _ in range(count):
            self.bucket.advance(3)
            for world in self.bucket.worlds:
                world.run_controllers()
                for _ in range(3 if self.has_operator or world is self.second else 0):
                    if (await world.operator_pass() or 1) > 0.1:
                        break
                world.check()
            self.require(serves(self.production) or not self.must_serve, "production refuses writes")

    async def until(self, what: str, holds: Callable[[], object]) -> None:
        for _ in range(120):
            if holds():
                return
            await self.turns(1)
        self.require(False, f"not in time: {what}")

    async def begin(self) -> None:
        await self.until(
            "production is backed up", lambda: _reason(self.production) in ("AllGood", "SingleNode")
        )
        self.must_serve = True

    async def step(self) -> None:
        steps = (self.write, self.toggle_archiver, self.toggle_operator, self.delete, self.restore_in_place)
        step = (
            self.apply if self.second.is_deleted() else self.random.choice((*steps, self.follow, self.follow))
        )
        if self.random.random() < 0.3:
            self.toggle_archiver()
        self.story.append(f"{step.__name__} {step() or ''}")
        await self.turns(self.random.choice([2, 8, 20]))

    def write(self) -> None:
        self.random.choice(self.bucket.worlds).commit(self.random.choice([1, 1000]))

    def toggle_archiver(self) -> None:
        archiver = self.production.archiver
        archiver.is_reachable = not archiver.is_reachable
        self.story.append("archiver back" if archiver.is_reachable else "archiver away")

    def toggle_operator(self) -> None:
        self.has_operator = not self.has_operator
        self.production.restart_operator()

    def apply(self) -> int:
        self.second.collector_delay = self.random.choice([0, 0.7])
        self.second.apply(manifest := self.random.choice(_MANIFESTS))
        return _MANIFESTS.index(manifest)

    def delete(self) -> str:
        world, kind = (
            self.second,
            self.random.choice([None, CLUSTERS, CLAIMS, PODS, JOBS, SECRETS, STATEFUL_SETS]),
        )
        if kind is None:
            world.lose_namespace()
            return "namespace"
        for obj in list(world.kube.all(kind, NAMESPACE)):
            world.kube.mark_deleted(kind, obj)
        return kind.plural

    def restore_in_place(self) -> None:
        if "clusterID" in self.second.status():
            self.second.ask_for_restore(revision=None, archive=f"{self.production.cluster.id:x}")

    def follow(self) -> str:
        if not (remedies := advice.remedies(self.second)):
            return ""
        remedy, original = self.random.choice(remedies), self.bucket.archives[self.production.cluster.id]
        if f"--archive {self.production.cluster.id:x}" in remedy["command"]:
            self.require(original.written_s < self.bucket.now_s - 60, "the advice takes a living archive")
        advice.run(self.second, remedy)
        return remedy["command"]

    async def check_backups(self) -> None:
        self.has_operator = self.production.archiver.is_reachable = True
        await self.turns(15)
        listing = Archives(open_store(str(self.bucket.folder / NAMESPACE / NAME))).listing
        plan = plan_restore(Request(name=f"{self.production.cluster.id:x}"), listing)
        self.require(plan.window.last_revision == self.production.revision, "production lacks a backup")
        self.require(plan.history in listing.unreplaced(), "production's archive counts as replaced")

    async def lose_production(self) -> None:
        """Its own data comes back, by itself or once its owner has named the copies' archives."""
        world, former_id = self.production, self.production.cluster.id
        self.must_serve = False
        world.lose_namespace()
        await self.turns(self.random.choice([0, 15]))
        if self.random.random() < 0.7:
            self.second.lose_namespace()
        world.apply(PRODUCTION)
        await self.until("it is back, or asks", lambda: serves(world) or _reason(world) == "RestoreFailed")
        if not serves(world):
            self.second.lose_namespace()
            copies = [folder.name for folder in (self.bucket.folder / NAMESPACE / NAME).iterdir()]
            ignored = sorted(set(copies) - {f"{former_id:x}"})
            world.change_spec({"backup": PRODUCTION["backup"] | {"ignoredArchives": ignored}})
            await self.until("it is back", lambda: serves(world))
        self.require(self.bucket.origins.get(world.cluster.id) == former_id, "it has the data of a copy")

    async def fail_over(self) -> None:
        world, former_id = self.production, self.production.cluster.id
        self.has_operator = world.archiver.is_reachable = False  # the site is cut off
        self.second.lose_namespace()
        copies = {folder.name for folder in (self.bucket.folder / NAMESPACE / NAME).iterdir()}
        ignored = sorted(copies - {f"{former_id:x}"})
        self.second.apply(PRODUCTION | {"backup": PRODUCTION["backup"] | {"ignoredArchives": ignored}})
        await self.until(
            "the second site is backed up",
            lambda: self.second.condition("BackupReady").get("status") == "True",
        )
        self.require(self.bucket.origins.get(self.second.cluster.id) == former_id, "it has other data")
        self.has_operator = world.archiver.is_reachable = True
        successor = f"{self.second.cluster.id:x}"
        await self.until(
            "production notices", lambda: successor in world.condition("SoleWriter").get("message", "")
        )


async def play(seed: int) -> None:
    with tempfile.TemporaryDirectory() as folder, shared_bucket(Path(folder)) as bucket:
        sites = Sites(bucket, seed)
        await sites.begin()
        for _ in range(10):
            await sites.step()
        await sites.check_backups()
        await (sites.fail_over() if seed % 4 == 3 else sites.lose_production())


if __name__ == "__main__":
    sys.exit(hunt(play, __doc__))
