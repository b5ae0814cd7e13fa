"""A wait in one lane holds up no other, and a new lane is one folder and one entry in the table."""

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from types import ModuleType

import pytest
from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    EVENTS,
    NETWORK_POLICIES,
    PODS,
    SERVICE_ACCOUNTS,
    SERVICES,
    STATEFUL_SETS,
    Manifest,
    ResourceType,
)
from kvoperator.cluster.lanes import table
from kvoperator.errors import MemberError
from kvoperator.model import names
from kvtest.operator.folders import added_folder
from kvtest.operator.mistakes import annotate, pod_uids, settled, the_cluster, turns
from kvtest.operator.world import NAME, NAMESPACE, World

GREETING_LANE = """
from dataclasses import dataclass
from enum import StrEnum

from kvoperator.clients.events import Event
from kvoperator.clients.kube import ResourceType
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.plan.changes import Change, Proposal
from kvoperator.model.conditions import condition

MAPS = ResourceType("v1", "configmaps", "ConfigMap")
Type = StrEnum("Type", {"GREETED": "Greeted"})
Reason = StrEnum("Reason", {"WRITTEN": "Written", "MISSING": "Missing"})


@dataclass(frozen=True)
class Greet:
    text: str


async def propose(context, kube):
    observed = context.observed
    exists = await kube.get(MAPS, observed.namespace, observed.name) is not None
    action = Greet(observed.annotations.get("greeting", "hello").format())
    change = Change(action=action, subject="greeting", description="greeting", needs_recheck=True)
    reason = Reason.WRITTEN if exists else Reason.MISSING
    greeted = condition(Type.GREETED, exists, reason, generation=observed.generation)
    return Proposal(changes=() if exists else (change,), conditions=(greeted,))


async def act(action, context, tools):
    metadata = {"name": context.observed.name, "namespace": context.observed.namespace}
    data = {"text": action.text}
    await tools.kube.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
    return [Event(reason="Greeted", message=action.text)]


LANE = Lane(propose=propose, act=act, conditions=(Type.GREETED,), watched={MAPS: {}})
"""


@pytest.fixture
def greeting(tmp_path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ModuleType]:
    """A lane that keeps a ConfigMap, with its own type of objects, action, condition and Event."""
    monkeypatch.setattr(table, "_FOLDERS", ("greeting", *table._FOLDERS))
    with added_folder("kvoperator.cluster.lanes.greeting.lane", GREETING_LANE, tmp_path) as module:
        yield module


def get(world: World, resource: ResourceType, name: str = NAME) -> Manifest | None:
    return world.kube.find(resource, NAMESPACE, name)


def remove(world: World, resource: ResourceType, name: str = NAME) -> None:
    world.kube.remove(resource, get(world, resource, name))


def reasons(world: World) -> list[str]:
    return [one["reason"] for one in world.kube.all(EVENTS, NAMESPACE)]


async def test_a_new_lane_reads_acts_and_reports(greeting: ModuleType) -> None:
    world = await settled(1)
    assert get(world, greeting.MAPS)["data"] == {"text": "hello"}
    assert world.condition("Greeted")["status"] == "True"
    assert {"Missing", "Greeted", "Written"} <= set(reasons(world))
    world.change_spec({"paused": True})
    remove(world, greeting.MAPS)
    await turns(world, 3)
    assert (get(world, greeting.MAPS), world.condition("Greeted")["reason"]) == (None, "Missing")


async def test_a_new_lane_gets_a_second_look(greeting: ModuleType) -> None:
    world = await settled(1)
    remove(world, greeting.MAPS)
    await world.fill_cache()
    annotate(world, "greeting", "good day")  # the cache doesn't know this yet
    await world.reconciler.run_pass(NAMESPACE, NAME)
    await world.fill_cache()
    assert get(world, greeting.MAPS) is None
    await turns(world, 2)
    assert get(world, greeting.MAPS)["data"] == {"text": "good day"}


@pytest.mark.parametrize("trouble", ["apply", "get", "bug"])
@pytest.mark.costly
async def test_a_lane_that_fails_holds_up_no_other(greeting: ModuleType, trouble: str) -> None:
    world = await settled(1)
    if trouble == "bug":
        world.expects_bugs = True
        annotate(world, "greeting", "{")
    world.forbidden[trouble, greeting.MAPS.plural] = 403
    remove(world, greeting.MAPS)
    remove(world, SERVICES)
    world.set_replicas(3)
    await turns(world, 40, seconds=4)  # a member that starts too early waits up to 40 s for its next try
    assert (len(world.voters()), get(world, greeting.MAPS)) == (3, None)
    assert get(world, SERVICES)
    assert world.condition("Greeted")["status"] == ("True" if trouble == "bug" else "False")
    if trouble != "bug":
        assert reasons(world).count("Refused" if trouble == "apply" else "ReadRefused") == 1
        assert world.condition("Ready")["status"] == "False"
    world.forbidden.clear()
    annotate(world, "greeting", "hello")
    await turns(world, 15)
    assert world.is_settled()
    assert get(world, greeting.MAPS)


def slow_down(world: World, greeting: ModuleType) -> asyncio.Semaphore:
    """From now on, each observation of the lane hangs until the result is released once."""
    answers = asyncio.Semaphore(0)

    async def propose(context, kube):
        proposal = await greeting.propose(context, kube)
        if kube is world.cache:
            await answers.acquire()
        return proposal

    world.reconciler._lanes["greeting"] = replace(greeting.LANE, propose=propose)
    world.reconciler.tools.lane_wait_s = 0  # the other lanes never wait in the simulation
    return answers


async def test_a_slow_lane_delays_no_repair_and_still_does_its_work(greeting: ModuleType) -> None:
    world = await settled()
    answers, before = slow_down(world, greeting), {one.id for one in world.voters()}
    remove(world, greeting.MAPS)
    remove(world, SERVICES)
    annotate(world, names.ANNOTATION_REPLACE_MEMBER, "demo-1")
    await turns(world, 40, seconds=4)
    after = {one.id for one in world.voters()}
    assert (len(after), len(after - before)) == (3, 1)
    assert get(world, SERVICES)
    assert (get(world, greeting.MAPS), world.condition("Greeted")["status"]) == (None, "True")
    answers.release()
    await turns(world, 2, seconds=0)
    assert get(world, greeting.MAPS)


async def test_a_new_spec_is_ready_only_when_a_slow_lane_has_seen_it(greeting: ModuleType) -> None:
    world = await settled(1)
    answers = slow_down(world, greeting)
    await turns(world, 2)
    assert world.condition("Ready")["status"] == "True"
    answers.release()  # too late: this answer is about the old spec
    await asyncio.sleep(0)
    world.change_spec({"progressDeadlineSeconds": 700})
    await turns(world, 2)
    assert "waiting for the greeting reconciler" in world.condition("Ready")["message"]
    answers.release()
    await turns(world, 3)
    assert world.condition("Ready")["status"] == "True"


@pytest.mark.parametrize(
    ("resource", "name"),
    [(DISRUPTION_BUDGETS, NAME), (NETWORK_POLICIES, names.headless_name(NAME)), (SERVICES, NAME)],
    ids=["budget", "policy", "client Service"],
)
async def test_an_object_that_can_not_be_created_stops_no_growth(resource: ResourceType, name: str) -> None:
    world = await settled(1)
    remove(world, resource, name)
    world.forbidden["apply", resource.plural] = 403
    world.set_replicas(3)
    await turns(world, 40)
    assert len(world.voters()) == 3
    assert f"a policy refuses to apply {resource.plural}" in world.condition("Ready")["message"]
    world.forbidden.clear()
    await world.settle()
    assert get(world, resource, name)


async def test_a_refused_stateful_set_or_budget_keeps_no_service_away() -> None:
    world = await settled(1)
    world.forbidden["apply", STATEFUL_SETS.plural] = world.forbidden["apply", DISRUPTION_BUDGETS.plural] = 403
    world.change_spec({"resources": {"requests": {"cpu": "1"}}})
    remove(world, DISRUPTION_BUDGETS)
    remove(world, SERVICES)
    await turns(world, 3)
    assert get(world, SERVICES)


@pytest.mark.parametrize("resource", [SERVICE_ACCOUNTS, SERVICES, NETWORK_POLICIES], ids=lambda one: one.kind)
async def test_no_pod_starts_without_what_it_needs(resource: ResourceType) -> None:
    world = World(0, spec={})
    world.forbidden["apply", resource.plural] = 403
    await turns(world, 15)
    assert get(world, STATEFUL_SETS) is None
    assert f"a policy refuses to apply {resource.plural}" in world.condition("Ready")["message"]


async def test_no_pod_is_restarted_while_kubernetes_could_not_create_it_again() -> None:
    world = await settled()
    pods = pod_uids(world)
    remove(world, SERVICE_ACCOUNTS)
    world.forbidden["apply", SERVICE_ACCOUNTS.plural] = 403
    world.change_spec({"resources": {"requests": {"cpu": "1"}}})
    await turns(world, 15)
    assert pod_uids(world) == pods


async def test_a_mark_that_never_stays_is_not_taken_for_made() -> None:
    """If a program undoes an adoption each time, no member may start on the volume."""
    world = await settled(1)
    old = the_cluster(world)
    world.kube.remove(CLUSTERS, old)
    for _ in range(4):
        world.run_controllers()
    claim = get(world, CLAIMS, "data-demo-0")
    labels, patches = dict(claim["metadata"]["labels"]), []

    def undo(verb: str, plural: str, _obj: Manifest | None) -> None:
        if (verb, plural) == ("patch", CLAIMS.plural):
            patches.append(world.now_s)
            live = get(world, CLAIMS, "data-demo-0")
            world.kube.update(CLAIMS, live, lambda one: one["metadata"].update(labels=dict(labels)))

    world.kube.after = undo
    metadata = {key: old["metadata"][key] for key in ("name", "namespace", "annotations")}
    world.kube.put(
        CLUSTERS, {key: old[key] for key in ("apiVersion", "kind", "spec")} | {"metadata": metadata}
    )
    await turns(world, 40)
    assert (len(patches), list(world.kube.all(PODS, NAMESPACE))) == (2, [])
    assert "taking over PVC data-demo-0" in world.condition("Ready")["message"]


@pytest.mark.parametrize("name", table.all_lanes())
async def test_a_failing_lane_repeats_no_condition(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The API server refuses a status with two conditions of one type."""
    world = await settled(1)
    before = [one["type"] for one in the_cluster(world)["status"]["conditions"]]
    failing, propose = table.all_lanes()[name], table.Lane.proposal

    async def proposal(lane, *arguments):
        if lane is failing:
            raise MemberError("no answer")
        return await propose(lane, *arguments)

    monkeypatch.setattr(table.Lane, "proposal", proposal)
    await turns(world, 2)
    assert [one["type"] for one in the_cluster(world)["status"]["conditions"]] == before
