"""The administrator's calendar: months of ordinary life, in which nothing goes wrong.

Besides the safety rules and the truth of the status, two rules hold:

- Nothing raises an alarm or needs a person. After each chore, the cluster becomes `AllGood` by itself, and
  sooner than an alert would fire. No Event is a warning. While only time passes, no member restarts.
- Nothing grows without bound. Each season has the same chores, so it must end with the same sizes.
"""

import argparse
import asyncio
import json
import logging
import random
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from copy import deepcopy
from functools import partial
from typing import Final
from unittest import mock

from kvoperator.base.certificates import KeyPair, certificate_info
from kvoperator.clients.kube import EVENTS, JOBS, PODS, SECRETS, SNAPSHOTS, USERS
from kvoperator.model import names
from kvoperator.model.status import to_timestamp
from kvoperator.snapshot.kind import KIND as SNAPSHOT_KIND
from kvtest.operator.accounts import add_user, set_secret, unmet_promise
from kvtest.operator.archiver import BACKUP, POD
from kvtest.operator.gitops import kubectl_annotate
from kvtest.operator.growth import outgrown, sizes
from kvtest.operator.mistakes import annotate, pod_uids
from kvtest.operator.site import Site
from kvtest.operator.tls import content, trusts
from kvtest.operator.world import NAME, NAMESPACE, InvariantError

__all__ = ["CHORES", "FEATURES", "Calendar", "spend_seasons"]

HOUR_S: Final = 3600
DAY_S: Final = 24 * HOUR_S
SEASON_S: Final = 91 * DAY_S
FEATURES: Final = {
    "auth": {"managed": True},
    "backup": BACKUP,
    "readers": 2,
    # The authority is replaced within a story too.
    "tls": {"managed": True, "authorityLifetimeSeconds": 400 * DAY_S},
}
_ALERT_S: Final = 900
"""Most of the chart's alerts fire after this long."""
_KEPT_SNAPSHOTS: Final = 14
_MAX_EVENTS: Final = 60
"""For one chore. Kubernetes deletes Events after an hour, so only their rate can grow."""
_TRUE_WARNINGS: Final = {("drain_nodes", "MembersUnhealthy")}
"""The operator can't know that an evicted member will come back."""


class _Site(Site):
    requests = 0

    def restart_operator(self) -> None:
        super().restart_operator()
        self.snapshots = SNAPSHOT_KIND.make_reconciler(self.reconciler.tools)

    def _before(self, *request) -> None:
        self.requests += self.is_operator_acting
        super()._before(*request)


class Calendar:
    def __init__(self, seed: int, spec: dict) -> None:
        self.world = _Site(seed, spec=deepcopy(spec))
        self.random = self.world.random
        self.spec = spec
        self._number = 100

    def fresh(self) -> str:
        self._number += 1
        return str(self._number)

    async def found(self) -> None:
        if "auth" in self.spec:
            add_user(self.world, passwordGracePeriodSeconds=20)
        await self.world.settle()
        await self.come_to_rest()
        self._check_events("the creation")

    async def spend_season(self, chores, length_s: float = SEASON_S) -> Counter[str]:
        """Do each chore once, at random times. Return the sizes at the end."""
        world = self.world
        shares = [self.random.choice([1, 24, 7 * 24, 30 * 24]) for _ in chores]
        for chore, share in zip(self.random.sample(chores, len(chores)), shares, strict=True):
            world.say(f"chore: {chore.__name__}")
            await chore(self)
            await self.come_to_rest()
            self._check_events(chore.__name__)
            await self.wait(length_s * share / sum(shares))
        for _ in range(2):  # the first round ends what the last days have begun
            before = world.requests
            for _ in range(10):
                await self.turn(60)
        self._check_events("waiting")
        return sizes(world) + Counter({"requests in ten idle passes": world.requests - before})

    async def turn(self, seconds: float = 2) -> None:
        world = self.world
        world.now_s += seconds
        world.commit()
        # The archiver keeps its schedule and its retention.
        for taken in world.archiver.snapshots_ms.values():
            while taken and taken[-1] + 1000 * DAY_S <= 1000 * world.now_s:
                taken[:] = [*taken, taken[-1] + 1000 * DAY_S][-_KEPT_SNAPSHOTS:]
        world.run_controllers()
        await world.operator_pass()
        world.check()

    async def until(self, problem) -> None:
        """Wait until ``problem()`` has been empty for three passes."""
        end_s, good, step_s = self.world.now_s + _ALERT_S, 0, 2
        while good < 3:
            writes = self.world.kube.writes
            await self.turn(step_s)
            step_s = 2 if self.world.kube.writes != writes else 10
            good = 0 if (found := problem()) else good + 1
            if found and self.world.now_s > end_s:
                raise InvariantError(f"a person is needed: {found}")

    async def come_to_rest(self) -> None:
        await self.until(self._unfinished)

    def _unfinished(self) -> object:
        world = self.world
        if not world.is_settled() or world.condition("Ready")["reason"] != "AllGood":
            return world.condition("Ready")
        return (
            unmet_promise(world) or world.archiver.unmet_promise(world) or world.readers.unmet_promise(world)
        )

    async def wait(self, seconds: float) -> None:
        """Let time pass in leaps. After each, the operator finishes what has become due."""
        world = self.world
        end_s, pods = world.now_s + seconds, pod_uids(world)
        while world.now_s < end_s:
            lines = len(world.log)
            await self.turn(min(end_s - world.now_s, self.random.uniform(HOUR_S, 4 * DAY_S)))
            has_acted = any("patchstatus" not in line for line in world.log[lines:])
            if has_acted or (not world.is_hibernated() and self._unfinished()):
                await self.until(lambda: not world.is_hibernated() and self._unfinished())
            self._check_events("waiting")
            if not world.is_hibernated():
                self._check_certificates()
        if pod_uids(world) != pods:
            raise InvariantError("a member has restarted while only time passed")

    def _check_events(self, during: str) -> None:
        kube = self.world.kube
        events = list(kube.all(EVENTS, NAMESPACE))
        for one in events:
            kube.remove(EVENTS, one)
            if (
                one["involvedObject"]["kind"] != "StatefulSet"
                and one["type"] == "Warning"
                and (during, one["reason"]) not in _TRUE_WARNINGS
            ):
                self.alarm(f"an alarm during {during}: {one['reason']}: {one['message']}")
        if len(events) > _MAX_EVENTS:
            self.alarm(f"{len(events)} Events during {during}")

    def alarm(self, text: str) -> None:
        raise InvariantError(text)

    def _check_certificates(self) -> None:
        world = self.world
        for secret in world.kube.all(SECRETS, NAMESPACE):
            files = content(world, name := secret["metadata"]["name"])
            if any(one.count(b"BEGIN CERTIFICATE") > 3 for one in files.values()) or len(files) > 20:
                raise InvariantError(f"old certificates pile up in {name}")
            if {"tls.crt", "tls.key", "ca.crt"} <= files.keys():
                expires_s = certificate_info(KeyPair(files["tls.crt"], files["tls.key"])).expires_s
                if expires_s < world.now_s + DAY_S or not trusts(files["ca.crt"], files["tls.crt"]):
                    raise InvariantError(f"the certificate in {name} was not renewed in time")


async def drain_nodes(calendar: Calendar) -> None:
    world = calendar.world
    for name in (*(names.pod_name(NAME, ordinal) for ordinal in range(3)), POD):
        if pod := world.kube.find(PODS, NAMESPACE, name):
            world.kube.mark_deleted(PODS, pod)
            await calendar.come_to_rest()


async def restart_members(calendar: Calendar) -> None:
    annotate(calendar.world, names.ANNOTATION_RESTARTED_AT, to_timestamp(calendar.world.now_s))


async def restart_operator(calendar: Calendar) -> None:
    calendar.world.default_image = f"node:{calendar.fresh()}"
    calendar.world.restart_operator()
    await calendar.wait(HOUR_S)


async def upgrade(calendar: Calendar) -> None:
    calendar.world.change_spec({"version": calendar.fresh()})


async def step_clock(calendar: Calendar) -> None:
    """NTP corrects the clock, also in the middle of a change."""
    await restart_members(calendar)
    for _ in range(10):
        await calendar.turn(calendar.random.choice([-5, -2, 2, 5]))


async def scale_out_and_in(calendar: Calendar) -> None:
    for replicas in (5, 3):
        calendar.world.set_replicas(replicas)
        await calendar.come_to_rest()


async def grow_volumes(calendar: Calendar) -> None:
    calendar.world.change_spec({"storage": {"size": f"{calendar.fresh()}Gi"}})


async def hibernate(calendar: Calendar) -> None:
    world = calendar.world
    world.change_spec({"hibernated": True})
    await calendar.until(lambda: pod_uids(world))
    await calendar.wait(calendar.random.choice([HOUR_S, 3 * DAY_S, 100 * DAY_S]))
    world.change_spec({"hibernated": False})


async def change_passwords(calendar: Calendar) -> None:
    set_secret(
        calendar.world, "backup", {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": calendar.fresh()}
    )
    if "auth" in calendar.spec:
        for secret in (f"{NAME}-root", "shop"):
            set_secret(calendar.world, secret, {"password": f"password-{calendar.fresh()}"})


async def host_guests(calendar: Calendar) -> None:
    """Applications come and go, each with another name."""
    world = calendar.world
    guests = [f"guest-{calendar.fresh()}" for _ in range(3) if "auth" in calendar.spec]
    for name in guests:
        add_user(world, name)
    await calendar.come_to_rest()
    for name in guests:
        world.kube.mark_deleted(USERS, world.kube.find(USERS, NAMESPACE, name))
    await calendar.until(lambda: [name for name in guests if world.kube.find(USERS, NAMESPACE, name)])
    for name in guests:
        await world.users.run_pass(NAMESPACE, name)
        if secret := world.kube.find(SECRETS, NAMESPACE, name):
            world.kube.remove(SECRETS, secret)


async def take_snapshots(calendar: Calendar) -> None:
    """A job applies KVSnapshots, and deletes them once they have succeeded."""
    world, kube = calendar.world, calendar.world.kube
    if "backup" in calendar.spec:
        world.archiver.ask_for_snapshot(world, calendar.fresh())
    annotate(world, "kvcluster.dev/allow-snapshots", "*")

    async def run(name: str) -> None:
        for _ in range(3):
            await world.fill_cache()
            await world.snapshots.run_pass(NAMESPACE, name)

    for _ in range(3):
        metadata = {"name": (name := f"nightly-{calendar.fresh()}"), "namespace": NAMESPACE}
        spec = {"clusterRef": {"name": NAME}, "target": BACKUP["target"]}
        kube.put(
            SNAPSHOTS,
            {"apiVersion": SNAPSHOTS.api_version, "kind": SNAPSHOTS.kind, "metadata": metadata, "spec": spec},
        )
        await run(name)
        (job,) = kube.all(JOBS, NAMESPACE)
        pod = _finish(world, job)
        await run(name)
        snapshot = kube.find(SNAPSHOTS, NAMESPACE, name)
        if snapshot["status"]["phase"] != "Succeeded":
            raise InvariantError(f"a snapshot needs a person: {snapshot['status']}")
        for resource, obj in ((PODS, pod), (JOBS, job), (SNAPSHOTS, snapshot)):
            kube.remove(resource, obj)
        await run(name)


def _finish(world: Site, job: dict) -> dict:
    """Play the Job's controller and the agent. Return the pod."""
    result = {"clusterID": world.status()["clusterID"], "sha256": "ab" * 32, "bytes": 1, "revision": 1}
    ended = {"terminated": {"exitCode": 0, "message": json.dumps(result)}}
    metadata = {
        "name": f"{job['metadata']['name']}-x",
        "namespace": NAMESPACE,
        "labels": job["spec"]["template"]["metadata"]["labels"],
        "ownerReferences": [{"kind": "Job", "uid": job["metadata"]["uid"]}],
    }
    done = {"succeeded": 1, "conditions": [{"type": "Complete", "status": "True"}]}
    world.kube.update(JOBS, job, lambda one: one.update(status=done))
    status = {"phase": "Succeeded", "containerStatuses": [{"name": "snapshot", "state": ended}]}
    return world.kube.put(
        PODS, {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {}, "status": status}
    )


async def practise_replacement(calendar: Calendar) -> None:
    request = f"{names.pod_name(NAME, calendar.random.randrange(3))}/{calendar.world.now_s:.0f}"
    kubectl_annotate(calendar.world, names.ANNOTATION_REPLACE_MEMBER, request)


async def practise_restore(calendar: Calendar) -> None:
    world, swaps = calendar.world, calendar.world.swaps
    if "backup" in calendar.spec:
        world.ask_for_restore()
        await calendar.until(lambda: world.swaps == swaps and world.describe())


CHORES: Final = (
    drain_nodes,
    restart_members,
    upgrade,
    step_clock,
    scale_out_and_in,
    grow_volumes,
    hibernate,
    change_passwords,
    host_guests,
    take_snapshots,
    practise_replacement,
    practise_restore,
)


async def spend_seasons(seed: int, seasons: int = 4) -> list[Counter[str]]:
    """Return the sizes after each season. Seed 0 has all features.

    Raises:
        InvariantError: a rule was broken.
    """
    choices = random.Random(f"features {seed}")
    calendar = Calendar(
        seed, {name: one for name, one in FEATURES.items() if not seed or choices.random() < 0.6}
    )
    # A restart would hide what grows in the operator's memory, so only every other story has them.
    chores = (*CHORES, restart_operator) if seed % 2 else CHORES
    try:
        # The record of answered requests needs years to reach its real limit, and would count as growing.
        with mock.patch("kvoperator.model.requests._MAX_VALUES", 2):
            await calendar.found()
            found = [await calendar.spend_season(chores) for _ in range(seasons)]
        if not seed % 2 and (grown := outgrown(found[0], found[-1])):
            calendar.alarm(f"these keep growing: {grown}")
    except AssertionError as error:
        raise InvariantError(f"seed {seed}: {error!r}\n" + "\n".join(calendar.world.log[-40:])) from error
    return found


def _spend(seasons: int, seed: int) -> bool:
    logging.disable()
    try:
        found = asyncio.run(spend_seasons(seed, seasons))
    except InvariantError as error:
        print(error, flush=True)
        return False
    for name in sorted(found[-1]) if not seed else ():
        print(f"{name:40}", *(f"{one[name]:7}" for one in found), flush=True)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description="run clusters through years of ordinary life")
    parser.add_argument("--first", type=int, default=0, help="the first seed; 0 prints the sizes")
    parser.add_argument("--seeds", type=int, default=10, help="how many seeds")
    parser.add_argument("--seasons", type=int, default=4, help="quarters of a year for each seed")
    options = parser.parse_args()
    with ProcessPoolExecutor() as pool:
        seeds = range(options.first, options.first + options.seeds)
        failures = list(pool.map(partial(_spend, options.seasons), seeds)).count(False)
    print(f"{options.seeds} seeds, {failures} failures")
    return 1 if failures else 0


if __name__ == "__main__":
    raise SystemExit(main())
