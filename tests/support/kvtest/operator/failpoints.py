"""Makes the operator fail at every possible point of every operation, and checks that it recovers.

An effect is a request of the operator that changes something: a write to the API server, including Events, or
a membership change. Each operation first runs without a failure, to record its effects and how they disturb
the cluster. Then it runs again for each effect and each kind of failure there. It must reach the same result
and disturb the cluster no more than the first time: no additional member may be added, removed, promoted or
started, and no additional volume or running pod deleted.

``python -m kvtest.operator.failpoints`` runs all of them and prints a table. ``--only`` selects operations.
"""

import argparse
import asyncio
import copy
import json
import logging
import re
from collections import Counter
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import repeat
from typing import Any, Final

from kvoperator.clients.events import EventRecorder
from kvoperator.clients.kube import CLAIMS, CLUSTERS, PODS, SNAPSHOTS, STATEFUL_SETS, USERS, Manifest
from kvoperator.errors import KubeError, KubeUnavailableError, MemberError
from kvoperator.model import names
from kvoperator.model.names import ALLOW_SNAPSHOTS
from kvoperator.model.status import Images
from kvoperator.snapshot.reconcile import SnapshotReconciler
from kvtest.operator.accounts import add_user, set_secret, unmet_promise
from kvtest.operator.archiver import BACKUP
from kvtest.operator.copies import become_copy
from kvtest.operator.follower import FOLLOW, SOURCE_LOGIN
from kvtest.operator.gitops import kubectl_annotate
from kvtest.operator.mistakes import annotate, storage_classes, the_cluster
from kvtest.operator.site import Site
from kvtest.operator.tls import own_secrets, run_cert_manager
from kvtest.operator.world import (
    CRASHING_VERSION,
    NAME,
    NAMESPACE,
    AlwaysLeading,
    InvariantError,
    OperatorCrashError,
    World,
)

__all__ = [
    "OPERATIONS",
    "Failure",
    "Life",
    "Operation",
    "Outcome",
    "Point",
    "live",
    "points_of",
]

MAX_PASSES: Final = 400
SNAPSHOT: Final = "daily"
_MANAGED_TLS: Final = {"tls": {"managed": True}}
_REQUIRED: Final = {"antiAffinity": "Required"}
_SLOW: Final = {"storage": {"size": "1Gi", "storageClassName": "slow"}}
_FAST: Final = {"storage": {"size": "1Gi", "storageClassName": "fast"}}


class Failure(StrEnum):
    """The kinds of failure at an effect."""

    KILLED_BEFORE = "killed before"
    KILLED_AFTER = "killed after"
    REQUEST_LOST = "request lost"
    """The request has no effect, and the operator gets an error."""
    ANSWER_LOST = "answer lost"
    """The request takes effect, but the operator gets an error."""


@dataclass(frozen=True, slots=True)
class Point:
    """A failure at one effect. Effects are numbered from 0."""

    effect: int
    failure: Failure


@dataclass(slots=True)
class Life:
    """What happened during one run of an operation."""

    effects: list[str] = field(default_factory=list)
    """All requests that change something, in order, including those that failed."""
    disturbances: Counter[str] = field(default_factory=Counter)


class FailpointWorld(World):
    """A world in which the operator fails at one point. It counts how the cluster is disturbed."""

    def __init__(self, *, replicas: int = 3, spec: dict[str, Any] | None = None) -> None:
        self.life = Life()
        self.point: Point | None = None
        self.is_counting = False
        self.may_be_away = 0
        self.are_watches_late = False
        super().__init__(1, replicas=replicas, spec=spec or {})

    def begin(self, point: Point | None, *, may_be_away: int) -> None:
        self.life = Life()
        self.point = point
        self.may_be_away = may_be_away
        self.is_counting = True

    def restart_operator(self) -> None:
        super().restart_operator()
        self.snapshots = SnapshotReconciler(
            cache=self.cache,
            kube=self.kube,
            events=EventRecorder(self.kube, "test"),
            guard=AlwaysLeading(),
            default_images=Images(node="node:1", agent="operator:1"),
            clock=self.clock,
        )

    async def turn(self) -> None:
        """Let a second pass: run all controllers and one pass of the operator."""
        self.now_s += 1
        # The operator doesn't see yet what the controllers do in this second.
        await self.fill_cache()
        self.run_controllers()
        before = self._roles()
        self.are_watches_late = True
        await self.operator_pass()
        self.are_watches_late = False
        self._note_changes(before)
        self.check()

    async def until_settled(self) -> None:
        for _ in range(3):
            await self.turn()
        for _ in range(MAX_PASSES):
            await self.turn()
            if self.is_settled():
                return
        raise InvariantError(f"not settled after {MAX_PASSES} passes: {self.describe()}")

    async def survive(self, work: Callable[[], Coroutine[Any, Any, bool]]) -> None:
        """Repeat ``work``, which makes one pass, until it returns True. Restart a crashed operator."""
        for _ in range(MAX_PASSES):
            self.now_s += 1
            await self.fill_cache()
            self.is_operator_acting = True
            try:
                if await work():
                    return
            except OperatorCrashError:
                self.restart_operator()
            except KubeError as error:
                self.say(f"the pass failed: {error}")
            finally:
                self.is_operator_acting = False
        raise InvariantError(f"not done after {MAX_PASSES} passes")

    def check(self) -> None:
        super().check()
        if self.cluster is None or not self.is_counting:
            return
        away = {one.id for one in self.voters()} - self.running_ids()
        self._require(len(away) <= self.may_be_away, f"{len(away)} voters are away at once")

    def _delay(self, events: int) -> int:
        return events if self.are_watches_late else 0

    def _before(self, verb: str, plural: str, obj: Manifest | None) -> None:
        if self.is_operator_acting and self.is_counting and verb not in ("get", "list"):
            self.life.effects.append(f"{verb} {plural}")
        super()._before(verb, plural, obj)

    def _after(self, verb: str, plural: str, obj: Manifest | None) -> None:
        if self.is_operator_acting and self.is_counting and (verb == "delete" or plural == "jobs"):
            assert obj is not None
            # Deleting a pod in which nothing runs disturbs nothing.
            if plural != "pods" or obj["metadata"]["uid"] in self.processes:
                self.life.disturbances[f"{verb} {plural} {obj['metadata']['name']}"] += 1
        if self.is_operator_acting and self.is_counting and plural == "events":
            assert obj is not None
            # The user must not be told that a request was refused after it was carried out.
            if obj["reason"] == "RequestRefused":
                self.life.disturbances[f"reported: {obj['message']}"] += 1
        super()._after(verb, plural, obj)

    def _maybe_fail(self, verb: str, *, is_after: bool) -> None:
        if verb in ("get", "list") or not self.is_counting:
            return
        if verb == "member" and not is_after:
            self.life.effects.append(self.log[-1].partition("operator: ")[2])
        if self.point is None or len(self.life.effects) - 1 != self.point.effect:
            return
        failure = self.point.failure
        if is_after != (failure in (Failure.KILLED_AFTER, Failure.ANSWER_LOST)):
            return
        self.point = None
        self.say(f"world: {failure} {self.life.effects[-1]}")
        if failure in (Failure.KILLED_BEFORE, Failure.KILLED_AFTER):
            raise OperatorCrashError
        if verb == "member":
            raise MemberError(str(failure))
        raise KubeUnavailableError(str(failure), code=0)

    def _run(self, pod: Manifest, member_id: int, claim_uid: str) -> None:
        super()._run(pod, member_id, claim_uid)
        if self.is_counting:
            self.life.disturbances[f"start {pod['metadata']['name']}"] += 1

    def _roles(self) -> dict[int, bool]:
        """For each member ID, whether the member is a learner."""
        return {one.id: one.is_learner for one in self.cluster.members.values()} if self.cluster else {}

    def _note_changes(self, before: Mapping[int, bool]) -> None:
        after = self._roles()
        noted = self.life.disturbances
        noted["member added"] += len(after.keys() - before.keys())
        noted["member removed"] += len(before.keys() - after.keys())
        noted["member promoted"] += sum(
            before[one] and not after[one] for one in before.keys() & after.keys()
        )


class _OnThreeNodes(FailpointWorld, Site):
    """For the operations that depend on the scheduler."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    name: str
    begin: Callable[[FailpointWorld], None]
    """What the user does, or what breaks, to start the operation."""
    replicas: int
    """Number of members at the end, each with a volume. After a deletion, the number of volumes."""
    replicas_before: int = 3
    """0 if the operation creates the cluster."""
    spec: Mapping[str, Any] = field(default_factory=dict)
    may_be_away: int = 0
    """Number of voters that may be down at the same time."""
    is_deletion: bool = False
    run: Callable[[FailpointWorld], Coroutine[Any, Any, None]] = FailpointWorld.until_settled


@dataclass(frozen=True, slots=True)
class Outcome:
    point: Point | None
    life: Life
    trouble: str = ""
    """What went wrong. Empty if the operation ended as it should."""
    log: tuple[str, ...] = ()


async def live(operation: Operation, point: Point | None, wanted: Life | None = None) -> Outcome:
    """Run the operation with at most one failure. ``wanted`` is its run without a failure."""
    world = await _start(operation)
    try:
        operation.begin(world)
        world.begin(point, may_be_away=operation.may_be_away)
        await operation.run(world)
        if not operation.is_deletion:
            _require_members(world, operation.replicas)
        _require_volumes(world, operation.replicas)
        _require(world.point is None, "the failure never happened")
        if wanted is not None:
            # Fewer are fine: a controller may have acted first while the operator was down.
            more = world.life.disturbances - wanted.disturbances
            _require(not more, f"disturbed more than needed: {dict(more)}")
    except InvariantError as error:
        return Outcome(point, world.life, str(error), tuple(world.log[-60:]))
    return Outcome(point, world.life)


_starts: Final[dict[tuple[int, str], FailpointWorld]] = {}


async def _start(operation: Operation) -> FailpointWorld:
    """The world before the operation. It is built once for each size and spec, and then copied."""
    key = (operation.replicas_before, json.dumps(operation.spec))
    if key not in _starts:
        world = (_OnThreeNodes if "antiAffinity" in operation.spec else FailpointWorld)(
            replicas=operation.replicas_before or operation.replicas, spec=dict(operation.spec)
        )
        if operation.replicas_before == 0:
            return world
        await world.settle()
        for _ in range(3):
            await world.turn()
        # The reconcilers' metrics can't be copied, and every operation starts with a new operator anyway.
        del world.reconciler, world.users, world.snapshots, world.cache
        _starts[key] = world
    world = copy.deepcopy(_starts[key])
    world.restart_operator()
    return world


def points_of(life: Life) -> list[Point]:
    return [Point(effect, failure) for effect in range(len(life.effects)) for failure in Failure]


def _require(holds: bool, what: str) -> None:
    if not holds:
        raise InvariantError(what)


def _require_members(world: FailpointWorld, count: int) -> None:
    """Check that there are exactly ``count`` members, all voters, each with its pod."""
    wanted = [names.pod_name(NAME, ordinal) for ordinal in range(count)]
    _require(sorted(one.name for one in world.voters()) == wanted, f"voters are {world.describe()}")
    _require(all(not is_learner for is_learner in world._roles().values()), "a learner is left")
    pods = [pod["metadata"]["name"] for pod in world.kube.all(PODS, NAMESPACE)]
    _require([name for name in pods if name in wanted] == wanted, f"pods are {pods}")


def _require_volumes(world: FailpointWorld, count: int) -> None:
    claims = [claim["metadata"]["name"] for claim in world.kube.all(CLAIMS, NAMESPACE)]
    _require(claims == [names.claim_name(NAME, n) for n in range(count)], f"claims are {claims}")
    if count and not world.is_deleted():
        wanted, classes = (
            the_cluster(world)["spec"]["storage"].get("storageClassName"),
            storage_classes(world),
        )
        _require(set(classes.values()) == {wanted}, f"the classes are {classes}")


# -- the operations ------------------------------------------------------------


def _nothing(world: FailpointWorld) -> None:
    """Do nothing: the operation starts by itself."""


def _scaled(replicas: int) -> Callable[[FailpointWorld], None]:
    return lambda world: world.set_replicas(replicas)


def _changed(fields: Mapping[str, Any]) -> Callable[[FailpointWorld], None]:
    return lambda world: world.change_spec(fields)


def _pod(world: World, ordinal: int) -> Manifest:
    pod = world.kube.find(PODS, NAMESPACE, names.pod_name(NAME, ordinal))
    assert pod is not None
    return pod


def _claim(world: World, ordinal: int) -> Manifest:
    claim = world.kube.find(CLAIMS, NAMESPACE, names.claim_name(NAME, ordinal))
    assert claim is not None
    return claim


def _annotated(name: str, value: str) -> Callable[[FailpointWorld], None]:
    return lambda world: kubectl_annotate(world, name, value)


def _wipe(world: FailpointWorld) -> None:
    """Stop the second member and empty its volume."""
    world._stop(_pod(world, 1)["metadata"]["uid"])
    world.disks[_claim(world, 1)["metadata"]["uid"]] = None


def _damage(world: FailpointWorld) -> None:
    world._stop(_pod(world, 1)["metadata"]["uid"])
    disk = world.disks[_claim(world, 1)["metadata"]["uid"]]
    assert disk is not None
    disk.is_damaged = True


def _lose(world: FailpointWorld) -> None:
    """Delete the second member's pod and volume."""
    pod, claim = _pod(world, 1), _claim(world, 1)
    world._stop(pod["metadata"]["uid"])
    world.kube.mark_deleted(CLAIMS, claim)
    world.kube.remove(PODS, pod)


def _lose_quorum(*lost: int, chosen: int) -> Callable[[FailpointWorld], None]:
    """Stop members for good without touching their data, and ask for a recovery from ``chosen``."""

    def lose(world: FailpointWorld) -> None:
        for ordinal in lost:
            pod = _pod(world, ordinal)
            world._stop(pod["metadata"]["uid"])
            world.backoff_until[pod["metadata"]["uid"]] = float("inf")
            world.kube.update(PODS, pod, lambda one: one.update(status={"phase": "Running"}))
        _annotated(names.ANNOTATION_RECOVER_FROM, names.pod_name(NAME, chosen))(world)

    return lose


def _copied(chosen: int, **backup: bool) -> Callable[[FailpointWorld], None]:
    """Make the cluster a restored copy, and ask to detach it with the data of ``chosen``."""

    def restore(world: FailpointWorld) -> None:
        become_copy(world, **backup)
        _annotated(names.ANNOTATION_DETACH_FROM, names.pod_name(NAME, chosen))(world)

    return restore


def _lose_workload(world: FailpointWorld) -> None:
    """Delete the StatefulSet. Its pods go with it."""
    workload = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
    assert workload is not None
    world.kube.remove(STATEFUL_SETS, workload)


def _evict(world: FailpointWorld) -> None:
    pod = _pod(world, 1)
    world._stop(pod["metadata"]["uid"])
    world.kube.update(PODS, pod, lambda one: one.update(status={"phase": "Failed", "reason": "Evicted"}))


def _ask_for_snapshot(world: FailpointWorld) -> None:
    annotate(world, ALLOW_SNAPSHOTS, "*")
    world.kube.put(
        SNAPSHOTS,
        {
            "apiVersion": SNAPSHOTS.api_version,
            "kind": SNAPSHOTS.kind,
            "metadata": {"name": SNAPSHOT, "namespace": NAMESPACE},
            "spec": {
                "clusterRef": {"name": NAME},
                "target": {"pvc": {"claimName": "backups"}},
                "activeDeadlineSeconds": 600,
            },
        },
    )


def _have_snapshot(world: FailpointWorld) -> None:
    _ask_for_snapshot(world)
    snapshot = world.kube.find(SNAPSHOTS, NAMESPACE, SNAPSHOT)
    assert snapshot is not None
    artifact = {"uri": "pvc://backups/daily.snap", "sha256": "ab" * 32}
    status = {"phase": "Succeeded", "artifact": artifact}
    world.kube.update(SNAPSHOTS, snapshot, lambda one: one.update(status=status))


async def _take_snapshot(world: FailpointWorld) -> None:
    async def work() -> bool:
        world.lifecycle.run_snapshot_jobs(world, NAMESPACE)
        await world.snapshots.run_pass(NAMESPACE, SNAPSHOT)
        snapshot = world.kube.find(SNAPSHOTS, NAMESPACE, SNAPSHOT)
        assert snapshot is not None
        return (snapshot.get("status") or {}).get("phase") == "Succeeded"

    await world.survive(work)


async def _upgrade_after_snapshot(world: FailpointWorld) -> None:
    """Complete each KVSnapshot. There must be exactly one."""
    for _ in range(MAX_PASSES):
        await world.turn()
        snapshots = list(world.kube.all(SNAPSHOTS, NAMESPACE))
        for snapshot in snapshots:
            world.kube.update(SNAPSHOTS, snapshot, lambda one: one.update(status={"phase": "Succeeded"}))
        if world.is_settled():
            break
    _require(world.is_settled() and len(snapshots) == 1, f"{len(snapshots)} snapshots: {world.describe()}")


async def _until_reason(world: FailpointWorld, reason: str) -> None:
    for _ in range(MAX_PASSES):
        await world.turn()
        world.now_s += 4
        if world.condition("Ready").get("reason") == reason and "operation" not in world.status():
            return
    raise InvariantError(f"not {reason} after {MAX_PASSES} passes: {world.describe()}")


async def _go_back(world: FailpointWorld) -> None:
    await _until_reason(world, "UpgradeRolledBack")
    world.change_spec({"version": "1"})
    await world.until_settled()


async def _sleep_and_wake(world: FailpointWorld) -> None:
    await _until_reason(world, "Hibernated")
    _require(not world.processes, "members run in a hibernated cluster")
    world.change_spec({"hibernated": False})
    await world.until_settled()


async def _change_tls(world: FailpointWorld) -> None:
    """Skip the minutes that clients and kubelets get for each step."""
    for count in range(MAX_PASSES):
        run_cert_manager(world)
        await world.turn()
        is_replacing = world.condition("CertificatesIssued").get("reason") == "ReplacingAuthority"
        if count > 3 and world.is_settled() and not is_replacing:
            return
        if is_replacing or "the old and the new settings" in world.condition("Ready").get("message", ""):
            world.now_s += 60
    raise InvariantError(f"TLS has not changed after {MAX_PASSES} passes: {world.describe()}")


def _delete(world: FailpointWorld) -> None:
    live = world.kube.find(CLUSTERS, NAMESPACE, NAME)
    assert live is not None
    world.kube.mark_deleted(CLUSTERS, live)


async def _until_deleted(world: FailpointWorld) -> None:
    async def work() -> bool:
        await world.reconciler.run_pass(NAMESPACE, NAME)
        return world.kube.find(CLUSTERS, NAMESPACE, NAME) is None

    await world.survive(work)
    for _ in range(5):
        world.run_stateful_set()
        for pod in list(world.kube.all(PODS, NAMESPACE)):
            world.kube.remove(PODS, pod)
        world.run_claim_controller()


async def _until_users_work(world: FailpointWorld) -> None:
    for _ in range(MAX_PASSES):
        await world.turn()
        if world.is_settled() and not unmet_promise(world):
            return
    raise InvariantError(unmet_promise(world) or f"not settled: {world.describe()}")


def _add_user(world: FailpointWorld) -> None:
    add_user(world, passwordGracePeriodSeconds=3)


async def _life_of_user(world: FailpointWorld) -> None:
    await _until_users_work(world)
    set_secret(world, "shop", {"password": "new"})
    await _until_users_work(world)
    _require(world.accounts.accepts("shop", "new"), "the new password is lost")
    world.kube.mark_deleted(USERS, next(world.kube.all(USERS, NAMESPACE)))
    await world.until_settled()
    left = [*world.kube.all(USERS, NAMESPACE), *world.accounts.permissions, *world.accounts.roles]
    _require(left == ["root"], f"left after the deletion: {left}")


async def _until_backed_up(world: FailpointWorld) -> None:
    for _ in range(MAX_PASSES):
        await world.turn()
        if world.is_settled() and not world.archiver.unmet_promise(world):
            return
    raise InvariantError(world.archiver.unmet_promise(world) or f"not settled: {world.describe()}")


async def _life_of_backups(world: FailpointWorld) -> None:
    await _until_backed_up(world)
    world.archiver.ask_for_snapshot(world, "now")
    await _until_backed_up(world)
    for backup in ({**BACKUP, "schedule": "@hourly"}, None):
        world.change_spec({"backup": backup})
        await _until_backed_up(world)
    counts = world.archiver.starts, [len(one) for one in world.archiver.snapshots_ms.values()]
    _require(counts == (2, [2]), f"starts of the archiver, and its snapshots: {counts}")


async def _until_following(world: FailpointWorld, reason: str) -> None:
    for _ in range(MAX_PASSES):
        await world.turn()
        shown = world.condition("Following")
        is_new = shown.get("observedGeneration") == world.status().get("observedGeneration")
        if shown.get("reason") == reason and is_new:
            return
    raise InvariantError(f"not {reason}: {world.describe()}")


def _log_in_to_source(world: FailpointWorld) -> None:
    world.follower.source_password = "theirs"
    set_secret(world, SOURCE_LOGIN, {"username": "root", "password": "theirs"})
    add_user(world)


def _life_of_follower(*promotions: str) -> Callable[[FailpointWorld], Coroutine[Any, Any, None]]:
    """All promotions but the last are refused."""

    async def live_it(world: FailpointWorld) -> None:
        follower = world.follower
        await _until_following(world, "Following")
        for left, promotion in reversed(list(enumerate(reversed(promotions)))):
            follower.refuses = "the hashes differ" if left else ""
            follower.change(world, promote=promotion)
            await _until_following(world, "SwitchRefused" if left else "Promoted")
            if left:
                follower.change(world, promote=None)
                await _until_following(world, "Following")
        world.change_spec({"follow": None})
        await world.until_settled()
        for _ in range(MAX_PASSES):
            if not (problem := follower.unmet_promise(world) or unmet_promise(world)):
                break
            await world.turn()
        _require(not problem, problem)
        counts = follower.starts, follower.tries
        _require(counts == (1, promotions.count("Switch")), f"starts of the follower, and switches: {counts}")

    return live_it


async def _life_of_readers(world: FailpointWorld) -> None:
    """Readers come, one loses its data, and they go. Each pod may join only once."""
    for step in ("add", "wipe", "remove"):
        if step == "wipe":
            world.readers.disks.popitem()
        elif step == "remove":
            world.change_spec({"readers": 0})
        await world.until_settled()
        problem = world.readers.unmet_promise(world)
        _require(not problem, problem)
    _require(world.readers.joins == 4, f"readers joined {world.readers.joins} times")


_MANAGED_AUTH: Final = {"auth": {"managed": True}}
_FROM_SNAPSHOT: Final = {"bootstrap": {"restore": {"snapshotRef": {"name": SNAPSHOT}}}}
_DELETE_VOLUMES: Final = {"storage": {"size": "1Gi", "retention": {"whenDeleted": "Delete"}}}


async def _take_back_class(world: FailpointWorld) -> None:
    """Wait until a member has moved, so that it must move back."""
    for _ in range(MAX_PASSES):
        await world.turn()
        if list(storage_classes(world).values())[:3].count("fast"):
            break
    world.change_spec(_SLOW)
    await world.until_settled()


OPERATIONS: Final = (
    Operation(name="create, 1 member", begin=_nothing, replicas_before=0, replicas=1),
    Operation(name="create, 3 members", begin=_nothing, replicas_before=0, replicas=3),
    Operation(
        name="create from a snapshot",
        begin=_have_snapshot,
        replicas_before=0,
        replicas=3,
        spec=_FROM_SNAPSHOT,
        may_be_away=1,  # the first member restarts to release the volume with the snapshot
    ),
    Operation(name="scale out 1 to 3", begin=_scaled(3), replicas_before=1, replicas=3),
    Operation(name="scale out 3 to 5", begin=_scaled(5), replicas=5),
    Operation(name="scale in 5 to 3", begin=_scaled(3), replicas_before=5, replicas=3),
    Operation(name="scale in 3 to 1", begin=_scaled(1), replicas=1),
    Operation(name="replace: volume empty", begin=_wipe, replicas=3, may_be_away=1),
    Operation(name="replace: volume damaged", begin=_damage, replicas=3, may_be_away=1),
    Operation(name="replace: pod and volume deleted", begin=_lose, replicas=3, may_be_away=1),
    Operation(
        name="replace: requested by annotation",
        begin=_annotated(names.ANNOTATION_REPLACE_MEMBER, "demo-1"),
        replicas=3,
        may_be_away=1,
    ),
    Operation(name="replace an evicted pod", begin=_evict, replicas=3, may_be_away=1),
    Operation(
        name="rolling update",
        begin=_changed({"resources": {"requests": {"cpu": "1"}}}),
        replicas=3,
        may_be_away=1,
    ),
    Operation(
        name="rolling update and scale out 3 to 5",
        begin=_changed({"resources": {"requests": {"cpu": "1"}}, "replicas": 5}),
        replicas=5,
        may_be_away=1,
    ),
    Operation(
        name="grow the volumes", begin=_changed({"storage": {"size": "2Gi"}}), replicas=3, may_be_away=0
    ),
    Operation(name="new storage class, 3 members", begin=_changed(_FAST), replicas=3),
    Operation(name="new storage class, 1 member", begin=_changed(_FAST), replicas_before=1, replicas=1),
    Operation(
        name="new storage class, taken back",
        begin=_changed(_FAST),
        replicas=3,
        spec=_SLOW,
        run=_take_back_class,
    ),
    Operation(
        name="new storage class, three nodes, taken back",
        begin=_changed(_FAST),
        replicas=3,
        spec=_SLOW | _REQUIRED,
        run=_take_back_class,
    ),
    Operation(name="new storage class, three nodes", begin=_changed(_FAST), replicas=3, spec=_REQUIRED),
    Operation(
        name="upgrade after a snapshot",
        begin=_changed({"version": "2", "upgrade": {"snapshotTarget": {"pvc": {"claimName": "backups"}}}}),
        replicas=3,
        may_be_away=1,
        run=_upgrade_after_snapshot,
    ),
    Operation(
        name="upgrade that goes back",
        begin=_changed({"version": CRASHING_VERSION}),
        replicas=3,
        may_be_away=1,
        run=_go_back,
    ),
    Operation(
        name="hibernate and wake",
        begin=_changed({"hibernated": True}),
        replicas=3,
        may_be_away=3,
        run=_sleep_and_wake,
    ),
    Operation(name="turn TLS on", begin=_changed(_MANAGED_TLS), replicas=3, may_be_away=1, run=_change_tls),
    Operation(
        name="turn TLS off",
        begin=_changed({"tls": None}),
        replicas=3,
        may_be_away=1,
        run=_change_tls,
        spec=_MANAGED_TLS,
    ),
    Operation(
        name="replace the authorities",
        begin=_changed({"tls": {"managed": True, "authorityGeneration": 1}}),
        replicas=3,
        run=_change_tls,
        spec=_MANAGED_TLS,
    ),
    Operation(
        name="move TLS to other Secrets",
        begin=lambda world: world.change_spec({"tls": own_secrets(world, "own")}),
        replicas=3,
        may_be_away=1,
        run=_change_tls,
        spec=_MANAGED_TLS,
    ),
    Operation(
        name="move TLS to an issuer of cert-manager",
        begin=_changed({"tls": {"issuerRef": {"name": "company"}, "overlapSeconds": 5}}),
        replicas=3,
        may_be_away=1,
        run=_change_tls,
        spec=_MANAGED_TLS,
    ),
    Operation(name="StatefulSet deleted", begin=_lose_workload, replicas=3, may_be_away=3),
    Operation(
        name="quorum lost, recover from the last of 3",
        begin=_lose_quorum(0, 1, chosen=2),
        replicas=3,
        may_be_away=3,
    ),
    Operation(
        name="quorum lost, recover from the first of 5",
        begin=_lose_quorum(1, 3, 4, chosen=0),
        replicas_before=5,
        replicas=5,
        may_be_away=5,
    ),
    Operation(name="detach a copy of the volumes", begin=_copied(0), replicas=3, may_be_away=1),
    Operation(
        name="detach a copy with status and pods, from the last of 3",
        begin=_copied(2, has_status=True, has_workload=True, has_pods=True),
        replicas=3,
        may_be_away=1,
    ),
    Operation(
        name="create with authentication and a user",
        begin=_add_user,
        replicas_before=0,
        replicas=1,
        spec=_MANAGED_AUTH,
        run=_until_users_work,
    ),
    Operation(
        name="turn authentication on",
        begin=_changed(_MANAGED_AUTH),
        replicas=3,
        may_be_away=1,
        run=_until_users_work,
    ),
    Operation(
        name="authentication: change the password of root",
        begin=lambda world: set_secret(world, "demo-root", {"password": "new"}),
        replicas=3,
        spec=_MANAGED_AUTH,
        run=_until_users_work,
    ),
    Operation(
        name="authentication: add a user, change its password, delete it",
        begin=_add_user,
        replicas=3,
        spec=_MANAGED_AUTH,
        run=_life_of_user,
    ),
    Operation(
        name="backups: turn on, ask for one, change, turn off",
        begin=_changed({"backup": BACKUP}),
        replicas_before=1,
        replicas=1,
        run=_life_of_backups,
    ),
    Operation(
        name="backups: create from an archive",
        begin=_nothing,
        replicas_before=0,
        replicas=1,
        spec={"backup": BACKUP, "bootstrap": {"restore": {"archive": BACKUP["target"]}}},
        run=_until_backed_up,
    ),
    Operation(
        name="follow: fill, be refused, switch",
        begin=_nothing,
        replicas_before=0,
        replicas=1,
        spec={"follow": FOLLOW},
        run=_life_of_follower("Switch", "Switch"),
    ),
    Operation(
        name="follow: copy the users, promote by force",
        begin=_log_in_to_source,
        replicas_before=0,
        replicas=1,
        spec={"follow": {**FOLLOW, "auth": {"secretName": SOURCE_LOGIN}}, **_MANAGED_AUTH},
        run=_life_of_follower("Force"),
    ),
    Operation(
        name="readers: add 3, wipe one, remove all",
        begin=_changed({"readers": 3}),
        replicas=3,
        run=_life_of_readers,
    ),
    Operation(name="take a snapshot", begin=_ask_for_snapshot, replicas=3, run=_take_snapshot),
    Operation(
        name="delete with its volumes",
        begin=_delete,
        replicas=0,
        is_deletion=True,
        run=_until_deleted,
        may_be_away=3,
        spec=_DELETE_VOLUMES,
    ),
)


def _slice(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"(\d+)/(\d+)", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise argparse.ArgumentTypeError(f"{text} is not a slice such as 2/4")
    return int(found[1]), int(found[2])


def main() -> int:
    parser = argparse.ArgumentParser(description="run every operation with every failure at every effect")
    parser.add_argument(
        "--only", default="", metavar="TEXT", help="only operations whose name contains this text"
    )
    parser.add_argument("--slice", type=_slice, default="1/1", help="K/N: every Nth point, from the Kth")
    options = parser.parse_args()
    number, count = options.slice
    chosen = [one for one in OPERATIONS if options.only in one.name]
    failed: list[tuple[Operation, Outcome]] = []
    print("| operation | effects | points | survived |\n|---|---|---|---|", flush=True)
    with ProcessPoolExecutor(initializer=logging.disable) as pool:
        for operation in chosen:
            undisturbed, outcomes = _survive_all(operation, pool, slice(number - 1, None, count))
            bad = [(operation, one) for one in (undisturbed, *outcomes) if one.trouble]
            effects, points = len(undisturbed.life.effects), len(outcomes)
            survived = sum(not one.trouble for one in outcomes)
            # Print each row at once, so that an interrupted run shows the finished ones.
            print(f"| {operation.name} | {effects} | {points} | {survived} |", flush=True)
            failed += bad
    for operation, one in failed:
        print(f"{operation.name}, {one.point}: {one.trouble}", *one.log, sep="\n")
    return 1 if failed or not chosen else 0


def _survive_all(
    operation: Operation, pool: ProcessPoolExecutor, sample: slice
) -> tuple[Outcome, list[Outcome]]:
    """Run the operation without a failure. If that succeeds, run it with a failure at each sampled point."""
    number = OPERATIONS.index(operation)
    undisturbed = pool.submit(_live, number, None, None).result()
    if undisturbed.trouble:
        return undisturbed, []
    points = points_of(undisturbed.life)[sample]
    lives = pool.map(_live, repeat(number), points, repeat(undisturbed.life))
    return undisturbed, list(lives)


def _live(number: int, point: Point | None, wanted: Life | None) -> Outcome:
    # Pass the operation's number, because its functions can't be sent to another process.
    return asyncio.run(live(OPERATIONS[number], point, wanted))


if __name__ == "__main__":
    raise SystemExit(main())
