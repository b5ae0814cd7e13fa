"""Random sequences of storage edits, reverts, growth and restarts of the operator, chosen by a seed.

Three rules hold after each pass:

1. The operator never lowers a quota below the data.
2. It replaces a volume only for a field that was edited.
3. A replacement gets only a class and size that have worked for another volume. If the data outgrows that
   size after the member's removal, rule 1 requires a larger size, which may have worked with any class.

In the end, the edit is done, or the status says why not.
"""

import random
from typing import Any, Final

from kvoperator.clients.kube import CLAIMS, PODS, STATEFUL_SETS, Manifest
from kvoperator.cluster.plan.modes.storage.quota import VOLUME_PARTS
from kvoperator.model import names
from kvoperator.model.quantity import parse_quantity
from kvtest.operator.cloud import severity, slow_down
from kvtest.operator.mistakes import grow_claim, the_cluster
from kvtest.operator.pace import pace_of_seed
from kvtest.operator.seeds import hunt
from kvtest.operator.site import THREE_ZONES, Site
from kvtest.operator.world import NAME, NAMESPACE, InvariantError, World

__all__ = ["play"]

_CLASSES: Final = (None, "fast", "fixed", "static", "throttled")
_MISTYPED_CLASS: Final = "fsat"
_SIZES: Final = ("2Gi", "3Gi", "6Gi", "12Gi", "20Gi", "40Gi", "30Ti")
"""No driver can make the last one."""


def _kind_of(claim: Manifest) -> tuple[str | None, int]:
    spec = claim["spec"]
    return spec.get("storageClassName"), int(parse_quantity(spec["resources"]["requests"]["storage"]))


def _new_kind(workload: Manifest) -> tuple[str | None, int]:
    return _kind_of(workload["spec"]["volumeClaimTemplates"][0])


def _capacity(claim: Manifest) -> int:
    return int(parse_quantity(claim["status"].get("capacity", {}).get("storage", 0)))


class _EditedSite(Site):
    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self.missing_classes, self.max_bytes = {_MISTYPED_CLASS}, 2**40
        self.replicas = options["replicas"]
        self.history = [dict(options["spec"]["storage"])]
        self.edited: set[str] = set()
        """What was edited since the cluster was last as specified: class, smaller or larger."""
        self.proven: set[tuple[str | None, int]] = set()
        self.awaiting_volumes: set[int] = set()
        """The ordinals whose members were removed since the user last changed the spec or a claim."""
        self.planned_kind: tuple[str | None, int] = None, 0
        """The class and size of new volumes when a member was last removed."""
        self.data_sizes: list[int] = []
        """The size of the data in each pass, beginning with that removal."""

    def restart_operator(self) -> None:
        super().restart_operator()
        if self.cluster is not None:  # after the founding, the other lanes would only cost time
            self.reconciler._lanes = {"children": self.reconciler._lanes["children"]}

    def check(self) -> None:
        World.check(self)  # comparing the plugin's screen would double the time

    def claims(self) -> list[Manifest]:
        found = (self.kube.find(CLAIMS, NAMESPACE, names.claim_name(NAME, n)) for n in range(self.replicas))
        return list(filter(None, found))

    def quotas(self) -> dict[str, int]:
        pods = {pod["metadata"]["name"]: pod for pod in self.kube.all(PODS, NAMESPACE)}
        if workload := self.kube.find(STATEFUL_SETS, NAMESPACE, NAME):
            pods["the template"] = workload["spec"]["template"]
        marks = {
            name: pod["metadata"]["annotations"].get(names.ANNOTATION_QUOTA) for name, pod in pods.items()
        }
        return {name: int(quota) for name, quota in marks.items() if quota}

    # -- what happens ----------------------------------------------------------

    def act(self) -> None:
        choose = self.random.choice
        size = {"size": choose(_SIZES)}
        name = {"storageClassName": choose([*_CLASSES, _MISTYPED_CLASS])}
        match choose(["edit", "edit", "edit", "revert", "claims", "data", "data", "restart"]):
            case "edit":
                self.edit(self.history[-1] | choose([size, size, size, name, size | name]))
            case "revert":
                self.edit(choose(self.history[-3:-1] or self.history))
            case "claims":
                self.grow_claims(choose([1, self.replicas]), choose(_SIZES[:-1]))
            case "data":
                self.data_bytes = int(min(self.quotas().values()) * choose([0.01, 0.3, 0.9]))
                self.say(f"clients: {self.data_bytes / 2**30:.2f} GiB")
            case "restart":
                self.say("the operator restarts")
                self.restart_operator()

    def edit(self, storage: Manifest) -> None:
        before = self.history[-1]
        if storage["storageClassName"] != before["storageClassName"]:
            self.edited.add("class")
        if growth := parse_quantity(storage["size"]) - parse_quantity(before["size"]):
            self.edited.add("larger" if growth > 0 else "smaller")
        self.history.append(storage)
        self.awaiting_volumes.clear()
        self.change_spec({"storage": storage})

    def grow_claims(self, count: int, size: str) -> None:
        for claim in self.claims()[:count]:
            name = claim["metadata"]["name"]
            if _capacity(claim) and self._may_grow(name) and _kind_of(claim)[1] < parse_quantity(size):
                self.say(f"autoresizer: {name} to {size}")
                grow_claim(self, claim, size)

    async def run(self, passes: int, seconds: int = 4) -> bool:
        """Return True as soon as nothing changes any more."""
        quiet_passes = 0
        for _ in range(passes):
            before = len(self.log), self.status()
            await self._turn(seconds)
            quiet_passes = quiet_passes + 1 if (len(self.log), self.status()) == before else 0
            if self.is_settled() and quiet_passes:
                self.edited.clear()
                return True
            if quiet_passes >= 4 and not self.lifecycle.is_busy(self):
                return True
        return False

    # -- the rules -------------------------------------------------------------

    async def _turn(self, seconds: int) -> None:
        self.now_s += max(seconds, 2 * self.lifecycle.pace.turn_s)
        self.run_controllers()
        claims = await self.kube.list(CLAIMS, NAMESPACE)
        self.proven.update(_kind_of(claim) for claim in claims if _capacity(claim) >= _kind_of(claim)[1])
        quotas, voters = self.quotas(), self.voters()
        self.data_sizes.append(self.data_bytes)
        await self.operator_pass()
        self.check()
        for name, quota in self.quotas().items():
            lowest = min(quotas.get(name, self.data_bytes), self.data_bytes)
            self._require(quota >= lowest, f"the quota of {name} falls below the data, to {quota}")
        for voter in voters:
            ordinal = names.ordinal_of(NAME, voter.name)
            if voter.id not in self.cluster.members and ordinal < self.replicas:
                self._check_removal(self.kube.find(CLAIMS, NAMESPACE, names.claim_name(NAME, ordinal)))
                self.awaiting_volumes.add(ordinal)
                self.planned_kind = _new_kind(self.kube.find(STATEFUL_SETS, NAMESPACE, NAME))
                self.data_sizes = [self.data_bytes]

    def _check_removal(self, claim: Manifest) -> None:
        name, (storage_class, request) = claim["metadata"]["name"], _kind_of(claim)
        wanted_bytes = parse_quantity(self.history[-1]["size"])
        differs = {
            # The operator can't know which class is the default until a new volume shows it.
            "class": storage_class is None or storage_class != self.history[-1]["storageClassName"],
            "smaller": request > wanted_bytes,
            "larger": _capacity(claim) < wanted_bytes and not self._may_grow(name),
        }
        self._require(any(map(differs.get, self.edited)), f"{name} is replaced after edits of {self.edited}")

    def _make_claim(self, workload: Manifest, ordinal: int) -> bool:
        kind = _new_kind(workload)
        if ordinal in self.awaiting_volumes:
            is_allowed = kind in self.proven or self._makes_room_for_data(*kind)
            self._require(is_allowed, f"the replacement at {ordinal} gets the untried {kind}")
        return super()._make_claim(workload, ordinal)

    def _makes_room_for_data(self, storage_class: str | None, size_bytes: int) -> bool:
        planned_class, planned_bytes = self.planned_kind
        is_outgrown = self.data_sizes[0] <= planned_bytes // VOLUME_PARTS < max(self.data_sizes)
        keeps_class = self.planned_kind in self.proven and storage_class == planned_class
        larger_sizes = {size for _, size in self.proven if size > planned_bytes}
        return is_outgrown and keeps_class and size_bytes in larger_sizes

    async def finish(self) -> None:
        for _ in range(12):
            self._require(await self.run(400), "the operator doesn't come to rest")
            if self.is_settled() or severity(self).is_problem:
                break
            self.now_s += 200
        self._require(min(self.quotas().values()) >= self.data_bytes, "the quota stays below the data")
        ready, wanted = self.condition("Ready"), the_cluster(self)["spec"]["storage"]
        if not self.is_settled():
            self._require(severity(self).is_problem, f"the status names no problem: {ready}")
            has_typo = wanted["storageClassName"] == _MISTYPED_CLASS or wanted["size"] == _SIZES[-1]
            self._require(has_typo or ready["reason"] == "ResizeFailed", f"a possible edit is stuck: {ready}")
            return
        self._require(len(self.voters()) == self.replicas, "the number of voters is wrong")
        for claim in self.claims():
            has_class = wanted["storageClassName"] in (None, _kind_of(claim)[0])
            has_size = _capacity(claim) >= parse_quantity(wanted["size"])
            self._require(has_class and has_size, f"Ready, but {claim['metadata']['name']} isn't {wanted}")


async def play(seed: int) -> None:
    """Raises InvariantError with the seed and the story if a rule is broken."""
    choose = random.Random(seed).choice
    # Three members that each need a node of their own leave no room for a spare.
    members = len(THREE_ZONES)
    replicas, affinity = choose([(1, "Preferred"), (members, "Preferred"), *2 * [(members, "Required")]])
    spec = {"antiAffinity": affinity, "storage": {"size": "6Gi", "storageClassName": choose(_CLASSES)}}
    world = await _EditedSite.founded(0, replicas=replicas, spec=spec)
    world.random.seed(seed + 2**32)
    slow_down(world, seed, pace_of_seed(seed))
    world.log.clear()
    try:
        for _ in range(choose([3, 4, 5, 6])):
            world.act()
            await world.run(world.random.randint(1, choose([8, 30, 60])))
        await world.finish()
    except InvariantError as error:
        raise InvariantError(
            "\n".join([f"seed {seed}: {error}", f"{replicas} x {spec}", *world.log])
        ) from error


if __name__ == "__main__":
    raise SystemExit(hunt(play, "change the storage of simulated clusters at random"))
