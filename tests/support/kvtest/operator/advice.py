"""Follows `status.advice` to the letter, and checks the outcome that it promises."""

import json
import shlex
from collections.abc import Mapping
from typing import Any, Final

from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    NETWORK_POLICIES,
    PODS,
    SERVICE_ACCOUNTS,
    SERVICES,
    STATEFUL_SETS,
)
from kvoperator.model.advice import Outcome
from kvtest.operator.accounts import Accounts
from kvtest.operator.follower import SimulatedFollower
from kvtest.operator.gitops import kubectl_annotate
from kvtest.operator.mistakes import the_cluster, turns
from kvtest.operator.world import NAME, NAMESPACE, InvariantError, World

__all__ = ["await_advice", "follow_to_outcome", "remedies", "remove_member", "run"]

_NAMED: Final = (
    CLUSTERS,
    DISRUPTION_BUDGETS,
    NETWORK_POLICIES,
    PODS,
    SERVICE_ACCOUNTS,
    SERVICES,
    STATEFUL_SETS,
)
_KINDS: Final = {"pvc": CLAIMS, **{one.kind.lower(): one for one in _NAMED}}


def remedies(world: World) -> list[dict[str, str]]:
    found = world.status().get("advice", {}).get("remedies", [])
    message = world.condition("Ready").get("message", "")
    if not all(remedy["command"] in message for remedy in found):
        raise InvariantError(f"status.advice has {found}, but the message says: {message}")
    return found


async def await_advice(world: World, reason: str) -> list[dict[str, str]]:
    for _ in range(60):
        await turns(world, 1, seconds=5)
        if (found := remedies(world)) and found[0]["command"].startswith("kubectl label"):
            run(world, found[0])  # it only lets the operator look into one more volume
        elif found and world.condition("Ready").get("reason") == reason:
            return found
    raise InvariantError(f"no advice for {reason}: {world.describe()}")


async def follow_to_outcome(world: World, remedy: Mapping[str, str]) -> None:
    former_id, committed = (world.cluster.id, world.cluster.committed) if world.cluster else (0, 0)
    run(world, remedy)
    await world.settle()
    is_same = world.cluster.id == former_id
    is_restored = f"{world.cluster.id:x}" in getattr(world, "continued", ())
    has_copy = world.follower.state.has_whole_copy
    holds = {
        Outcome.KEEPS_DATA: is_same and world.cluster.committed >= committed,
        Outcome.MAY_LOSE_WRITES: is_same,
        Outcome.RESTORES_BACKUP: not is_same and is_restored,
        Outcome.COPIES_SOURCE: not is_same and has_copy,
        Outcome.EMPTY: not (is_same or is_restored or has_copy),
    }
    if not holds[remedy["outcome"]]:
        raise InvariantError(f"a broken promise: {remedy}. {world.describe()}")


def run(world: World, remedy: Mapping[str, str]) -> None:
    """Do what kubectl or etcdctl would."""
    world.say(f"administrator: {remedy['command']}")
    for command in remedy["command"].replace("<class>", "standard").replace("<version>", "2").split(" && "):
        if command.startswith("kubectl") and f" -n {NAMESPACE}" not in command:
            raise InvariantError(f"the command names no namespace: {command}")
        match shlex.split(command.replace(f" -n {NAMESPACE}", "")):
            case ["kubectl", "annotate", "kvcluster", "demo", annotation, *_]:
                key, _, value = annotation.removesuffix("-").partition("=")
                kubectl_annotate(world, key, value or None)
            case ["kubectl", "patch", "kvcluster", "demo", manager, "--type=merge", "-p", patch]:
                assert manager == "--field-manager=kvcluster-plugin"
                _patch(world, json.loads(patch))
            case ["kubectl", "label", "pvc", name, label]:
                _label(world, name, *label.split("="))
            case ["kubectl", "delete", *words]:
                _delete(world, words, remedy["outcome"])
            case ["kubectl", "kv", "restore", "demo", "--in-place", "--archive", archive]:
                world.ask_for_restore(archive=archive)
            case ["etcdctl", "member", "remove", member_id]:
                remove_member(world, int(member_id, 16))
            case ["etcdctl", "member", "update", member_id, urls]:
                members, url = world.cluster.members, urls.removeprefix("--peer-urls=")
                if int(member_id, 16) in members and all(one.peer_url != url for one in members.values()):
                    members[int(member_id, 16)].peer_url = url
            case _:
                raise InvariantError(f"unknown command: {command}")


def remove_member(world: World, member_id: int) -> bool:
    """Remove a member if the members themselves would allow it: the others must have a healthy quorum."""
    world.elect()
    cluster = world.cluster
    if cluster is None or cluster.leader is None or member_id not in cluster.members:
        return False
    if not (world.has_quorum() and world.has_quorum(removed=member_id)):
        return False
    del cluster.members[member_id]
    cluster.removed.add(member_id)
    world.elect()
    return True


def _patch(world: World, patch: Mapping[str, Any]) -> None:
    world.kube.update(CLUSTERS, the_cluster(world), lambda live: live.update(_merged(live, patch)))


def _label(world: World, name: str, key: str, value: str) -> None:
    if claim := world.kube.find(CLAIMS, NAMESPACE, name):
        world.kube.update(CLAIMS, claim, lambda live: live["metadata"]["labels"].update({key: value}))


def _merged(live: Any, patch: Any) -> Any:
    if not isinstance(patch, Mapping):
        return patch
    both = {**(live or {}), **{key: _merged((live or {}).get(key), value) for key, value in patch.items()}}
    return {key: value for key, value in both.items() if value is not None}


def _delete(world: World, words: list[str], outcome: str) -> None:
    objects = [word for word in words if word != "--force"]
    if objects[0] in _KINDS:
        objects = [f"{objects[0]}/{name}" for name in objects[1:]]
    manifest = the_cluster(world)
    for kind, name in (word.split("/") for word in objects):
        if (live := world.kube.find(_KINDS[kind], NAMESPACE, name)) is None:
            continue
        if kind == "pvc" and outcome == Outcome.KEEPS_DATA:
            world._check_volume(live, "is deleted on the operator's advice")
        if kind == "kvcluster" or (kind == "pod" and "--force" in words):
            world._stop(live["metadata"]["uid"])
            world.kube.remove(_KINDS[kind], live)
        else:
            world.kube.mark_deleted(_KINDS[kind], live)
    if outcome not in (Outcome.KEEPS_DATA, Outcome.MAY_LOSE_WRITES) and "--force" not in words:
        for _ in range(4):  # kubectl waits until the objects are gone
            world.run_controllers()
        world.accounts, world.follower = Accounts(), SimulatedFollower()
    if world.is_deleted():
        applied = {key: manifest[key] for key in ("apiVersion", "kind", "spec")}
        world.kube.put(CLUSTERS, {**applied, "metadata": {"name": NAME, "namespace": NAMESPACE}})
