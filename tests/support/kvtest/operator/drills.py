"""Disasters for a settled cluster. The site checks the status meanwhile, and each drill the outcome."""

from collections.abc import Callable
from typing import Any, Final

from kvoperator.clients.kube import CLAIMS, CLUSTERS, PODS, SECRETS, USERS
from kvoperator.model import names
from kvtest.operator.accounts import add_user, pods_that_admit_users, read_secret, user_condition
from kvtest.operator.advice import await_advice, follow_to_outcome, remedies, run
from kvtest.operator.archiver import BACKUP, POD
from kvtest.operator.follower import FOLLOWER
from kvtest.operator.gitops import kubectl_annotate
from kvtest.operator.mistakes import mark_volumes_as_restored, scale_stateful_set, the_cluster, turns
from kvtest.operator.site import Site
from kvtest.operator.world import NAME, NAMESPACE, InvariantError, World

__all__ = [
    "DRILLS",
    "apply_again",
    "back_up",
    "delete_user_while_stopped",
    "force_switch",
    "lose_helpers_node",
    "lose_namespace",
    "lose_operator",
    "lose_quorum",
    "meet_twin",
    "restore_by_itself",
    "restore_from_old_manifest",
    "restore_in_place",
    "until",
    "wipe_disks",
]


async def until(world: Site, what: str, holds: Callable[[], object], within_s: int = 150) -> None:
    within_s *= world.lifecycle.pace.turn_s
    for _ in range(within_s // 5):
        await turns(world, 1, seconds=5)
        if holds():
            return
    raise InvariantError(f"not within {within_s} s: {what}. {world.describe()}")


async def back_up(world: Site) -> None:
    """Write, and wait until the archive has it."""
    world.change_spec({"backup": the_cluster(world)["spec"].get("backup") or BACKUP})
    world.commit(10)
    begun_s = world.now_s

    def is_archived() -> bool:
        end = world.archiver.end(world)
        return end and end.time_s > begun_s and world.condition("BackupReady").get("reason") == "BackedUp"

    await until(world, "the writes are archived", is_archived)


async def lose_helpers_node(world: Site) -> None:
    await back_up(world)
    world.switch_off(node := world.node_of(POD))
    await until(
        world, "helpers leave the node", lambda: node not in map(world.node_of, (POD, f"{FOLLOWER}-0"))
    )
    if world.truth.serves():
        await back_up(world)


async def lose_operator(world: Site) -> None:
    world.has_operator = False
    scale_stateful_set(world, 0)
    await turns(world, 12, seconds=5)


async def lose_quorum(world: Site, survivor: str = "") -> None:
    """Only one volume is left, on the node that the scheduler likes best."""
    # The operator keeps a removed member's volume if it lacks its label, and asks before it grows again.
    for claim in list(world.kube.all(CLAIMS, NAMESPACE)):
        if names.LABEL_CLUSTER_UID not in claim["metadata"]["labels"]:
            world.kube.mark_deleted(CLAIMS, claim)
    world.set_replicas(3)
    await world.settle()
    survivor = survivor or names.pod_name(NAME, world.random.randrange(3))
    world.emptiest = world.node_of(survivor)
    for pod in list(world.kube.all(PODS, NAMESPACE)):
        if pod["metadata"]["name"] != survivor:
            world.kube.mark_deleted(CLAIMS, world.claim_of(pod))
            world.kube.mark_deleted(PODS, pod)
    await turns(world, 5, seconds=30)
    kubectl_annotate(world, names.ANNOTATION_RECOVER_FROM, survivor)
    await world.settle()
    for unit, places in (("Node", world.zones), ("Zone", set(world.zones.values()))):
        if len(places) >= 3 and not world.truth.survives(unit):
            raise InvariantError(f"a recovery has left a majority in one {unit}")


async def lose_namespace(world: Site, **spec: Any) -> None:
    """The same manifest is applied again. Unless the data is back, the status must say so."""
    await back_up(world)
    world.lose_namespace(**spec)
    await world.settle(ignores_archives=False)
    if not world.awaits_owner():
        await back_up(world)
    await turns(world, 10, seconds=3)


async def restore_from_old_manifest(world: Site) -> None:
    """The manifest of the first restore is still in Git at the second disaster."""
    archive = {**BACKUP["target"], "folder": f"{NAMESPACE}/{NAME}/{world.cluster.id:x}"}
    await lose_namespace(world, backup=BACKUP, bootstrap={"restore": {"archive": archive}})
    await lose_namespace(world)


async def restore_by_itself(world: Site) -> None:
    await lose_namespace(world, backup={**BACKUP, "autoRestore": True})
    if world.abandoned_archives() or world.condition("ArchiveContinued").get("status") == "False":
        raise InvariantError(f"the data is not back: {world.describe()}")


async def restore_in_place(world: Site) -> None:
    """Clients write, and pods are deleted. The restore may fail, but the status must tell which it was."""
    await back_up(world)
    await world.settle()
    earlier, earlier_swaps = world.status().get("restore", {}).get("request"), world.swaps
    world.ask_for_restore()

    def outcome() -> str | None:
        shown = world.status().get("restore", {})  # at first, it may tell of an automatic restore
        is_over = shown.get("request") != earlier and shown.get("phase") in ("Restored", "Failed")
        return shown["phase"] if is_over else None

    def disturb() -> str | None:
        world.commit()
        if (pods := list(world.kube.all(PODS, NAMESPACE))) and world.random.random() < 0.1:
            world.kube.mark_deleted(PODS, world.random.choice(pods))
        return outcome()

    await until(world, "the restore ends", disturb, within_s=900)
    if world.swaps - earlier_swaps != (outcome() == "Restored"):
        raise InvariantError(f"{outcome()} after {world.swaps} swaps: {world.describe()}")


async def delete_user_while_stopped(world: Site, how: str = "", *, is_recreated: bool | None = None) -> None:
    """No pod may ever accept its password again."""
    world.change_spec({"auth": {"managed": True}})
    if world.follower.forbids_users(world):
        world.follower.finish(world)  # a standby gets authentication only with its promotion
    await world.settle()
    add_user(world, "former")
    await until(world, "the user works", lambda: user_condition(world, "former").get("status") == "True")
    password = read_secret(world, "former")["password"]
    await _stop_members(world, how or world.random.choice(["hibernated", "scaled", "restored"]))
    for resource in (USERS, SECRETS):
        world.kube.remove(resource, world.kube.find(resource, NAMESPACE, "former"))
    if world.random.random() < 0.5 if is_recreated is None else is_recreated:
        add_user(world, "former")
    world.has_operator = True
    if world.is_hibernated():
        world.change_spec({"hibernated": False})
    world.revoked["former"] = password
    await until(world, "users are let in", lambda: any(pods_that_admit_users(world).values()), within_s=900)
    await world.settle()


async def _stop_members(world: Site, how: str) -> None:
    if how == "hibernated":
        world.change_spec({"hibernated": True})
    elif how == "scaled":
        await lose_operator(world)
    else:
        # A cluster with spec.follow refuses a restore.
        world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["spec"].pop("follow", None))
        await back_up(world)
        await world.settle()
        world.ask_for_restore()
    await until(world, "the members stop", lambda: not world.processes)


async def _until_shown(world: Site, reason: str) -> None:
    await until(world, f"it shows {reason}", lambda: world.condition("Ready").get("reason") == reason)


async def force_switch(world: Site) -> None:
    """A standby in another namespace takes over. The source runs on, is lost, and is applied again."""
    await back_up(world)
    metadata = {"name": "standby", "namespace": "elsewhere"}
    standby = world.kube.put(CLUSTERS, {**the_cluster(world), "metadata": metadata})
    follow = {"phase": "Promoted", "sourceClusterID": f"{world.cluster.id:x}"}
    world.kube.update(CLUSTERS, standby, lambda one: one.update(status={"follow": follow}))
    world.superseded.add(world.cluster.id)
    await _until_shown(world, "Superseded")
    (keep_source,) = remedies(world)
    world.lose_namespace(backup={**BACKUP, "autoRestore": True})
    await _until_shown(world, "RestoreFailed")
    await turns(world, 5, seconds=30)
    world.superseded.clear()
    run(world, keep_source)
    await world.settle()
    if world.abandoned_archives() or world.condition("SoleWriter"):
        raise InvariantError(f"the source is not back: {world.describe()}")


async def meet_twin(world: Site) -> None:
    """The archiver finds that the cluster was restored elsewhere. The warning outlasts the archiver's pod."""
    await back_up(world)
    world.superseded.add(world.cluster.id)
    world.archiver.overrides = {"successors": ["c0ffee"]}
    await _until_shown(world, "Superseded")
    world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, POD))
    for _ in range(5):
        await turns(world, 1)
        if not world.condition("SoleWriter"):
            raise InvariantError(f"the twin is forgotten: {world.describe()}")
    world.superseded.clear()
    world.archiver.overrides = {}
    await until(world, "the warning ends", lambda: not world.condition("SoleWriter"))
    await world.settle()


async def wipe_disks(world: Site) -> None:
    """The data comes back by itself with autoRestore. Otherwise the status says what can be done."""
    if not (is_standby := world.follower.forbids_users(world)):
        # A former standby whose manifest still has spec.follow would refuse to start again.
        world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["spec"].pop("follow", None))
    if backup := the_cluster(world)["spec"].get("backup"):
        await back_up(world)
    world.wipe_disks()
    if backup and backup.get("autoRestore") and not is_standby:
        await until(world, "the data is back", lambda: world.swaps, within_s=300)
        await world.settle()
    else:
        await follow_to_outcome(world, *await await_advice(world, "VolumesMissing"))


def apply_again(world: World, *, has_restored_volumes: bool = False) -> None:
    """Delete the KVCluster, but not its volumes, and apply its manifest again."""
    world.kube.remove(CLUSTERS, live := the_cluster(world))
    if has_restored_volumes:
        mark_volumes_as_restored(world)
    for _ in range(3):
        world.run_controllers()
    applied = {key: live[key] for key in ("apiVersion", "kind", "spec")}
    world.kube.put(CLUSTERS, {**applied, "metadata": {"name": NAME, "namespace": NAMESPACE}})


async def leave_volumes(world: Site) -> None:
    """A new KVCluster finds the former one's volumes. It takes them, or each advice keeps its promise."""
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["spec"].pop("follow", None))
    world.change_spec({"backup": {**BACKUP, "autoRestore": world.random.random() < 0.5}})
    await back_up(world)
    former_id = world.cluster.id
    if world.random.random() < 0.5:
        world.collector_delay = world.random.choice([0, 0.8])
        apply_again(world)
        await world.settle()
        world.collector_delay = 0
        if world.cluster.id != former_id:
            raise InvariantError(f"the volumes were not taken: {world.describe()}")
        return
    apply_again(world, has_restored_volumes=True)
    await follow_to_outcome(world, world.random.choice(await await_advice(world, "ForeignVolume")))


DRILLS: Final = (
    wipe_disks,
    leave_volumes,
    force_switch,
    meet_twin,
    delete_user_while_stopped,
    lose_helpers_node,
    lose_operator,
    lose_quorum,
    lose_namespace,
    restore_from_old_manifest,
    restore_by_itself,
    restore_in_place,
)
