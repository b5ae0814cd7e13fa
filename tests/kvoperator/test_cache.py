"""The cache against a changing API server, with watches that lag and break."""

import asyncio
import copy
import random
from typing import Any

import pytest
from kvoperator.clients.cache import Cache
from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    LIMIT_RANGES,
    PODS,
    SECRETS,
    SERVICES,
    Labels,
    Listing,
    Manifest,
    ResourceType,
    Trim,
)
from kvoperator.errors import KubeConflictError, KubeRefusedError, KubeUnavailableError
from kvtest.operator.fake_kube import FakeKube, Mixed
from kvtest.operator.seeds import sampled
from kvtest.waiting import DEADLINE_S

NAMESPACE = "apps"
NAMES = [f"demo-{n}" for n in range(4)]


def limit_range(name: str, text: str, labels: dict[str, str] | None = None) -> Manifest:
    metadata = {"name": name, "namespace": NAMESPACE, "labels": labels or {}, "annotations": {"text": text}}
    return {"apiVersion": "v1", "kind": "LimitRange", "metadata": metadata, "spec": {}}


class Stage:
    """An API server, a cache of it, and the expected state of both."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.now_s = 0.0
        self.kube = FakeKube(lambda: self.now_s)
        self.kube.delay = lambda events: self.random.randint(0, events)
        slow: Any = Mixed(self.kube, self.random)
        self.cache = Cache(slow, on_change=self.on_change, clock=lambda: self.now_s)
        self.reported: list[str] = []
        self.written = dict.fromkeys(NAMES, 0)
        """The version of each object's last write through the cache."""
        self.deleted: set[str] = set()
        """The uids of objects that were deleted through the cache."""

    def on_change(self, _resource: ResourceType, obj: Manifest) -> None:
        self.reported.append(obj["metadata"]["name"])

    async def pause(self) -> None:
        for _ in range(self.random.randint(0, 30)):
            await asyncio.sleep(0)

    async def follow(self) -> None:
        await self.pause()
        for feed in self.cache.feeds.values():
            await feed.follow()

    async def catch_up(self) -> None:
        delay, self.kube.delay = self.kube.delay, lambda events: 0
        for _ in range(2):  # a watch that has missed events ends, and the next one begins with a list
            await self.follow()
        self.kube.delay = delay

    async def change_behind_its_back(self, name: str) -> None:
        await self.pause()
        live = self.kube.find(LIMIT_RANGES, NAMESPACE, name)
        if live is None:
            self.kube.put(LIMIT_RANGES, limit_range(name, "new"))
        elif self.random.random() < 0.5:
            self.kube.remove(LIMIT_RANGES, live)
        else:
            text = {"text": str(self.random.random())}
            self.kube.update(LIMIT_RANGES, live, lambda one: one["metadata"].update(annotations=text))

    async def write(self, name: str) -> None:
        live = self.kube.find(LIMIT_RANGES, NAMESPACE, name)
        if live is not None and self.random.random() < 0.3:
            uid = live["metadata"]["uid"]
            try:
                await self.cache.delete(LIMIT_RANGES, NAMESPACE, name, uid=uid)
            except KubeConflictError:
                pass  # somebody else has replaced it
            self.deleted.add(uid)
            return
        version = 0

        def answer(_verb: str, _plural: str, obj: Manifest | None) -> None:
            nonlocal version
            assert obj is not None
            version = int(obj["metadata"]["resourceVersion"])
            if self.random.random() < 0.3:
                raise KubeUnavailableError("the answer is lost", code=0)

        self.kube.after = answer
        try:
            await self.cache.apply(limit_range(name, str(self.random.random())))
        except KubeUnavailableError:
            pass
        self.kube.after = lambda verb, plural, obj: None
        self.written[name] = version

    async def read(self, _name: str = "") -> dict[str, Manifest]:
        return {one["metadata"]["name"]: one for one in await self.cache.list(LIMIT_RANGES, NAMESPACE)}


@pytest.mark.parametrize("seed", sampled(range(50), every=5))
async def test_a_cached_object_is_never_older_than_the_operators_own_writes(seed: int) -> None:
    stage = Stage(seed)
    await stage.follow()
    for _ in range(100):
        if stage.random.random() < 0.2:
            stage.kube.forget_events()
        name = stage.random.choice(NAMES)
        steps = [stage.write, stage.change_behind_its_back, stage.read, stage.read]
        chosen = stage.random.sample(steps, stage.random.randint(0, 4))
        await asyncio.gather(stage.follow(), *(step(name) for step in chosen))
        if stage.random.random() < 0.7:
            continue  # leave more objects in doubt for the next reads
        for name, found in (await stage.read()).items():
            assert int(found["metadata"]["resourceVersion"]) >= stage.written[name], "a copy is too old"
            assert found["metadata"]["uid"] not in stage.deleted, "a deleted object came back"
        if stage.random.random() < 0.3:
            await stage.catch_up()
            present = {one["metadata"]["name"]: one for one in stage.kube.all(LIMIT_RANGES, NAMESPACE)}
            assert await stage.read() == present


async def test_the_cache_follows_an_api_server_that_was_restored_from_a_backup() -> None:
    """Its versions are smaller than those that the cache knows."""
    stage = Stage(0)
    stage.kube.put(LIMIT_RANGES, limit_range("demo-0", "old"))
    backup = copy.deepcopy(stage.kube)
    await stage.change_behind_its_back("demo-1")
    await stage.catch_up()
    await stage.cache.apply(limit_range("demo-0", "new"))
    vars(stage.kube).update(vars(backup))
    await stage.catch_up()
    assert (await stage.read())["demo-0"]["metadata"]["annotations"] == {"text": "old"}
    assert list(await stage.read()) == ["demo-0"]


async def test_a_write_that_a_restore_undid_is_forgotten_even_if_the_watch_never_reported_it() -> None:
    stage = Stage(0)
    await stage.catch_up()
    backup = copy.deepcopy(stage.kube)
    await stage.cache.apply(limit_range("demo-0", "lost"))
    vars(stage.kube).update(vars(backup))
    stage.cache.feeds[LIMIT_RANGES, None].is_complete = False
    await stage.catch_up()
    assert await stage.read() == {}


async def test_only_changes_by_others_are_reported() -> None:
    stage = Stage(0)
    await stage.follow()
    await stage.cache.apply(limit_range("demo-0", "own"))
    await stage.catch_up()
    assert stage.reported == []
    stage.kube.put(LIMIT_RANGES, limit_range("demo-1", "of another"))
    await stage.catch_up()
    assert stage.reported == ["demo-1"]


async def test_a_refused_write_brings_the_cache_up_to_date() -> None:
    stage = Stage(0)
    version = (await stage.cache.apply(limit_range("demo-0", "first")))["metadata"]["resourceVersion"]
    await stage.follow()
    stage.kube.delay = lambda events: events
    await stage.change_behind_its_back("demo-0")
    with pytest.raises(KubeConflictError):
        await stage.cache.apply(limit_range("demo-0", "second"), resource_version=version)
    live = stage.kube.find(LIMIT_RANGES, NAMESPACE, "demo-0")
    assert await stage.cache.get(LIMIT_RANGES, NAMESPACE, "demo-0") == live


async def test_an_object_without_our_labels_is_found_by_its_name() -> None:
    stage = Stage(0)
    await stage.follow()
    service = {**limit_range("demo", "another's"), "kind": "Service"}
    stage.kube.put(SERVICES, service)
    await stage.follow()
    assert await stage.cache.get(SERVICES, NAMESPACE, "demo") is not None


async def test_an_object_without_our_labels_is_gone_once_it_is_deleted() -> None:
    """The watch doesn't report it, so the cache must not keep what a failed write made it read."""
    stage = Stage(0)
    await stage.follow()
    service = stage.kube.put(SERVICES, {**limit_range("demo", "another's"), "kind": "Service"})
    with pytest.raises(KubeConflictError):
        await stage.cache.patch(SERVICES, NAMESPACE, "demo", {}, resource_version="0")
    assert await stage.cache.get(SERVICES, NAMESPACE, "demo") is not None
    stage.kube.remove(SERVICES, service)
    await stage.catch_up()
    assert await stage.cache.get(SERVICES, NAMESPACE, "demo") is None


async def test_a_missing_object_is_looked_for_once_and_never_overwritten() -> None:
    stage = Stage(0)
    await stage.follow()
    requests: list[str] = []
    stage.kube.before = lambda verb, plural, _obj: requests.append(f"{verb} {plural}")
    for _ in range(5):
        assert await stage.cache.get(SERVICES, NAMESPACE, "demo") is None
    assert requests == ["get services"]
    service = {**limit_range("demo", "another's"), "kind": "Service"}
    stage.kube.put(SERVICES, service)
    with pytest.raises(KubeConflictError):
        await stage.cache.apply({**limit_range("demo", "ours"), "kind": "Service"})
    found = await stage.cache.get(SERVICES, NAMESPACE, "demo")
    assert found is not None
    assert found["metadata"]["annotations"] == {"text": "another's"}


async def test_the_secret_of_a_deleted_cluster_is_forgotten() -> None:
    stage = Stage(0)
    for name in ("former", "other"):
        stage.kube.put(SECRETS, {**limit_range(name, f"the password of {name}"), "kind": "Secret"})
        assert await stage.cache.get(SECRETS, NAMESPACE, name) is not None
        assert "the password of former" in str(vars(stage.cache))
    stage.now_s += 301
    await stage.cache.get(SECRETS, NAMESPACE, "other")
    assert "the password of former" not in str(vars(stage.cache))


async def test_a_secret_is_read_again_after_five_minutes_or_when_it_was_refused() -> None:
    stage = Stage(0)
    reads = 0

    def count(verb: str, plural: str, _obj: Manifest | None) -> None:
        nonlocal reads
        reads += (verb, plural) == ("get", "secrets")

    stage.kube.before = count
    assert await stage.cache.get(SECRETS, NAMESPACE, "root") is None
    stage.kube.put(SECRETS, {**limit_range("root", ""), "kind": "Secret"})
    for _ in range(5):
        assert await stage.cache.get(SECRETS, NAMESPACE, "root") is not None
    assert reads == 2
    stage.now_s += 301
    await stage.cache.get(SECRETS, NAMESPACE, "root")
    assert reads == 3
    stage.cache.forget_secrets(NAMESPACE)
    await stage.cache.get(SECRETS, NAMESPACE, "root")
    assert reads == 4


@pytest.mark.parametrize("early", [0, 10], ids=["", "after a restart of the API server"])
@pytest.mark.parametrize("served", [[], [CLUSTERS]], ids=["no Role", "incomplete Role"])
async def test_a_namespace_without_a_role_does_not_keep_the_operator_from_serving_others(
    served: list[ResourceType], early: int
) -> None:
    refused = iter(range(early))

    class Kube(FakeKube):
        """Refuses what one namespace's Role doesn't allow, and at first everything in the other one too."""

        async def list_all(
            self, resource: ResourceType, namespace: str | None, labels: Labels, trim: Trim = dict
        ) -> Listing:
            if (namespace == "gone" and resource not in served) or next(refused, None) is not None:
                raise KubeRefusedError(f"{resource.plural} is forbidden", code=403)
            return await super().list_all(resource, namespace, labels, trim)

    cache = Cache(Kube(lambda: 0.0), ["gone", NAMESPACE])
    following = asyncio.create_task(cache.run())
    async with asyncio.timeout(DEADLINE_S):
        await cache.wait_until_filled()
    assert await cache.list(PODS, NAMESPACE) == []
    # "No pods" would be wrong: nobody knows.
    with pytest.raises(KubeRefusedError):
        await cache.list(PODS, "gone")
    following.cancel()


async def test_claims_of_other_programs_are_not_kept_but_can_be_read() -> None:
    stage = Stage(0)
    for name in ("listed", "watched"):
        metadata = {"name": name, "namespace": NAMESPACE, "annotations": {"text": "long text"}}
        claim = stage.kube.put(CLAIMS, {"apiVersion": "v1", "kind": CLAIMS.kind, "metadata": metadata})
        await stage.catch_up()
        assert await stage.cache.get(CLAIMS, NAMESPACE, name) == claim
    assert "long text" not in repr(vars(stage.cache.feeds[CLAIMS, None]))
