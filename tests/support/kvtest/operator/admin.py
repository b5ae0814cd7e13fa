"""A hostile administrator: random manual changes to a running cluster, chosen by a seed.

The administrator scales, edits, labels, deletes and recreates every object that the operator made or reads,
and changes members with etcdctl. The only forbidden act is to destroy more data by hand than the cluster can
lose. The world checks how the operator reacts, and that its status is true. Each day has its own features
and nodes, and ends with a disaster. Odd seeds start from the production manifest on three nodes.

``python -m kvtest.operator.admin --seeds 1000`` runs 1000 seeds.
"""

import argparse
import asyncio
import logging
import random
import re
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from copy import deepcopy
from typing import Any, Final

from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    NETWORK_POLICIES,
    PODS,
    SECRETS,
    SERVICE_ACCOUNTS,
    SERVICES,
    STATEFUL_SETS,
    USERS,
    Manifest,
    ResourceType,
)
from kvoperator.model import auth, names
from kvtest.operator import advice
from kvtest.operator.accounts import Accounts, add_user, set_secret, unmet_promise
from kvtest.operator.archiver import BACKUP, POD
from kvtest.operator.cloud import slow_down
from kvtest.operator.drills import DRILLS
from kvtest.operator.fake_kube import FakeKube
from kvtest.operator.follower import FOLLOW, FOLLOWER
from kvtest.operator.gitops import GitController
from kvtest.operator.mistakes import grow_claim, the_cluster
from kvtest.operator.pace import pace_of_seed
from kvtest.operator.site import THREE_ZONES, Site, production_spec
from kvtest.operator.tls import change_tls
from kvtest.operator.world import CRASHING_VERSION, NAME, NAMESPACE, InvariantError, Member, World

__all__ = ["ACTS", "Administrator", "recover", "spend_day"]

_OBJECTS: Final = (DISRUPTION_BUDGETS, NETWORK_POLICIES, SERVICE_ACCOUNTS, SERVICES, STATEFUL_SETS)
_ADVICE: Final = "follow the advice"
_PATIENCE: Final = (10, 20, 40, 80, 150, 150, 150, 150)
"""Passes that a user waits before each attempt to follow the status' advice."""
_FEATURES: Final = {
    "auth": {"managed": True},
    "backup": BACKUP,
    "follow": FOLLOW,
    "readers": 2,
    "tls": {"managed": True},
}
_ZONES: Final = (
    THREE_ZONES,
    {f"node-{n}": "abc"[n % 3] for n in range(6)},
    {**THREE_ZONES, "node-3": "a"},
    dict.fromkeys(THREE_ZONES, ""),
    {"node-1": "a", "node-2": "a"},
)


class Administrator:
    def __init__(self, world: World) -> None:
        self.world = world
        self.random = world.random
        self._old_status: dict[str, Any] | None = None
        self._old_accounts: Accounts | None = None
        self._git = GitController(world)

    def act(self, name: str = "") -> None:
        """Make one change, by default a random one."""
        done = ACTS[name or self.random.choice([*ACTS, _ADVICE])](self)
        if done:
            self.world.say(f"administrator: {done}")

    def follow_advice(self) -> str:
        """Run the first command that the status advises, if its purpose applies."""
        world, message = self.world, self.world.condition("Ready").get("message", "")
        typed = {names.ANNOTATION_RECOVER_FROM: "recoverFrom", names.ANNOTATION_ADOPT_VOLUMES: "adoptVolumes"}
        for remedy in advice.remedies(world)[:1]:
            command, shown = remedy["command"], world.status()["advice"]
            for annotation, key in typed.items():
                is_first_choice = annotation in command and "another member" not in remedy["purpose"]
                if is_first_choice and not re.search(f"{annotation}={shown.get(key)}[ /]", command):
                    raise InvariantError(f"status.advice is {shown}, but the message says: {message}")
            if remedy["outcome"] == "MayLoseWrites" and self._may_return():
                return ""
            advice.run(world, remedy)
            # The administrator commits each request too, and never takes it out again.
            self._git.annotations |= re.findall(r"^kubectl annotate \S+ \S+ (\S+)=(\S+)", command)
            return f"follows the advice: {message}"
        return ""

    def _may_return(self) -> bool:
        """Whether a quorum still has its data, so that no member is lost for good."""
        intact, voters = self.world.intact_ids(), self.world.voters()
        return sum(one.id in intact for one in voters) >= len(voters) // 2 + 1

    # -- objects ---------------------------------------------------------------

    def _any(self, resource: ResourceType) -> Manifest | None:
        found = list(self.world.kube.all(resource, NAMESPACE))
        return self.random.choice(found) if found else None

    def _scale_stateful_set(self) -> str:
        workload, replicas = self._any(STATEFUL_SETS), self.random.choice([0, 0, 1, 2, 5, 7])
        if workload is None:
            return ""
        self.world.kube.update(STATEFUL_SETS, workload, lambda one: one["spec"].update(replicas=replicas))
        return f"kubectl scale sts demo --replicas={replicas}"

    def _edit_template(self) -> str:
        workload = self._any(STATEFUL_SETS)
        if workload is None:
            return ""
        key, value = self.random.choice(
            [
                (names.ANNOTATION_INITIAL_STATE, "new"),
                (names.ANNOTATION_SPEC_HASH, "x"),
                (names.ANNOTATION_KUBECTL_RESTART, str(self.world.now_s)),
            ]
        )

        def edit(one: Manifest) -> None:
            one["spec"]["template"]["metadata"]["annotations"][key] = value

        self.world.kube.update(STATEFUL_SETS, workload, edit)
        return f"edits the pod template: {key}={value}"

    def _delete_object(self) -> str:
        resource = self.random.choice(_OBJECTS)
        obj = self._any(resource)
        if obj is None:
            return ""
        keeps_pods = resource is STATEFUL_SETS and self.random.random() < 0.5
        self.world.kube.remove(resource, obj, keeps_dependents=keeps_pods)
        return f"deletes {resource.kind} {obj['metadata']['name']}"

    def _edit_service(self) -> str:
        service = self._any(SERVICES)
        if service is None:
            return ""
        self.world.kube.update(
            SERVICES, service, lambda one: one["spec"].update(selector={"app": "something-else"})
        )
        return f"edits the selector of {service['metadata']['name']}"

    def _delete_pod(self) -> str:
        pod = self._any(PODS)
        if pod is None or not self.world.may_stop(pod):
            return ""
        if self.random.random() < 0.3:
            self.world._stop(pod["metadata"]["uid"])
            self.world.kube.remove(PODS, pod)
            return f"deletes pod {pod['metadata']['name']} by force"
        self.world.kube.mark_deleted(PODS, pod)
        return f"deletes pod {pod['metadata']['name']}"

    def _edit_pod(self) -> str:
        pod = self._any(PODS)
        if pod is None:
            return ""
        label = self.random.choice([*names.selector_labels(NAME), names.LABEL_ROLE])
        self.world.kube.update(PODS, pod, lambda one: one["metadata"]["labels"].pop(label, None))
        return f"takes label {label} off pod {pod['metadata']['name']}"

    def _edit_claim(self) -> str:
        claim = self._any(CLAIMS)
        if claim is None:
            return ""
        name = claim["metadata"]["name"]
        if self.random.random() < 0.5:
            label = self.random.choice([names.LABEL_CLUSTER, names.LABEL_CLUSTER_UID])
            self.world.kube.update(CLAIMS, claim, lambda one: one["metadata"]["labels"].pop(label, None))
            return f"takes label {label} off {name}"
        self.world.kube.update(CLAIMS, claim, lambda one: one["metadata"].pop("annotations", None))
        return f"takes all annotations off {name}"

    def _grow_claim(self) -> str:
        claim = self._any(CLAIMS)
        # A real API server allows this only for a StorageClass that exists.
        if claim is None or type(self.world.kube) is not FakeKube:
            return ""
        if claim["status"]["phase"] != "Bound" or not self.world._may_grow(claim["metadata"]["name"]):
            return ""
        grow_claim(self.world, claim, "100Gi")
        return f"grows {claim['metadata']['name']}"

    def _delete_claim(self) -> str:
        claim = self._any(CLAIMS)
        if claim is None or not self.world.can_lose(claim):
            return ""
        self.world.kube.mark_deleted(CLAIMS, claim)
        return f"deletes {claim['metadata']['name']}"

    # -- the KVCluster ---------------------------------------------------------

    def _cluster(self) -> Manifest:
        live = self.world.kube.find(CLUSTERS, NAMESPACE, NAME)
        assert live is not None
        return live

    def _sync_git(self) -> str:
        self._git.sync()
        return f"lets Flux apply {self._git.annotations}" if self._git.annotations else ""

    def _resize(self) -> str:
        """Ask for other volumes. The operator replaces the StatefulSet, and perhaps the volumes too."""
        size = self.random.randint(1, 9)
        name = self.random.choice(["fast", "fixed", "static", "throttled", None])
        edit = self.random.choice([{"size": f"{size}Gi"}, {"size": f"{size}0Gi"}, {"storageClassName": name}])
        storage = {key: value for key, value in (self._cluster()["spec"]["storage"] | edit).items() if value}
        self.world.kube.update(CLUSTERS, self._cluster(), lambda live: live["spec"].update(storage=storage))
        return f"sets storage to {storage}"

    def _change_version(self) -> str:
        version = self.random.choice(["1", "2", "0.10.0", CRASHING_VERSION])
        self.world.change_spec({"version": version})
        return f"sets version to {version}"

    def _hibernate_or_wake(self) -> str:
        is_asleep = self.world.is_hibernated()
        if not is_asleep and self.random.random() < 0.5:
            return ""
        self.world.change_spec({"hibernated": not is_asleep})
        return "wakes the cluster" if is_asleep else "hibernates the cluster"

    def _restore_status(self) -> str:
        """Restore an older status or none, as a backup tool might."""
        live = self._cluster()
        old, self._old_status = self._old_status, live.get("status")
        status = self.random.choice([old or {}, {}])
        self.world.kube.update(CLUSTERS, live, lambda one: one.update(status=status))
        return f"restores a status with members {[one['name'] for one in status.get('members', ())]}"

    def _recreate_cluster(self) -> str:
        """Delete the KVCluster. Apply its manifest again, or restore a backup of all objects."""
        live = self._cluster()
        if self.random.random() < 0.5:
            return ""
        self._old_status = None
        self.world.kube.remove(CLUSTERS, live)
        metadata = {"name": NAME, "namespace": NAMESPACE}
        is_backup = self.random.random() < 0.5
        if is_backup:
            metadata["annotations"] = live["metadata"].get("annotations") or {}
            for resource in _OBJECTS:
                for one in list(self.world.kube.all(resource, NAMESPACE)):
                    self.world.kube.update(
                        resource, one, lambda obj: obj["metadata"].pop("ownerReferences", None)
                    )
        self.world.kube.put(
            CLUSTERS, {**{key: live[key] for key in ("apiVersion", "kind", "spec")}, "metadata": metadata}
        )
        return f"deletes the KVCluster and {'restores a backup' if is_backup else 'applies it again'}"

    # -- members, by etcdctl ---------------------------------------------------

    def _members(self) -> list[Member]:
        """The members, if they can be changed: without a quorum they refuse all changes."""
        world = self.world
        world.elect()
        if world.cluster is None or world.cluster.leader is None or not world.has_quorum():
            return []
        return list(world.cluster.members.values())

    def _update_member(self) -> str:
        members = self._members()
        if not members:
            return ""
        member = self.random.choice(members)
        url = self.random.choice(
            [member.peer_url.replace(".svc:", ".svc.cluster.local:"), f"http://10.0.0.{len(members)}:2380"]
        )
        if any(one.peer_url == url for one in members):
            return ""
        member.peer_url = url
        return f"etcdctl member update {member.id:x} --peer-urls={url}"

    def _remove_member(self) -> str:
        members = self._members()
        if not members:
            return ""
        member = self.random.choice(members)
        survivors = self.world.intact_ids() - {member.id}
        voters = [one.id for one in self.world.voters() if one.id != member.id]
        if sum(one in survivors for one in voters) < len(voters) // 2 + 1 or not advice.remove_member(
            self.world, member.id
        ):
            return ""
        return f"etcdctl member remove {member.id:x}"

    def _add_member(self) -> str:
        """Add a member that nobody starts, at a pod's address or elsewhere."""
        members, voters = self._members(), self.world.voters()
        ordinal = self.random.choice([1, 3, 9])
        url = names.peer_url(NAME, NAMESPACE, ordinal, has_tls=True)
        if not members or any(one.is_learner or one.peer_url == url for one in members):
            return ""
        is_voter = self.random.random() < 0.3
        # Like etcd, a single member accepts any voter, and then waits for it.
        if is_voter and len(voters) > 1 and len(self.world.healthy_ids()) < (len(voters) + 1) // 2 + 1:
            return ""
        member_id = self.world.add_learner(url)
        self.world.cluster.members[member_id].is_learner = not is_voter
        return f"etcdctl member add {'' if is_voter else '--learner '}--peer-urls={url}"

    def _replace_in_wrong_order(self) -> str:
        """Add a voter that never starts, then destroy the member that it should replace."""
        world, pod = self.world, self._any(PODS)
        claim = world.claim_of(pod) if pod is not None else None
        ids = {one.id for one in self._members()}
        if pod is None or claim is None or not ids or not world.can_lose(claim):
            return ""
        if not ids <= world.healthy_ids() & world.intact_ids():
            return ""
        member_id = world.add_learner("http://10.0.1.1:2380")
        world.cluster.members[member_id].is_learner = False
        world.kube.mark_deleted(CLAIMS, claim)
        world.kube.mark_deleted(PODS, pod)
        return f"etcdctl member add, then deletes {pod['metadata']['name']} and its volume"

    # -- users -----------------------------------------------------------------

    def _change_users(self) -> str:
        """Turn managed authentication on. Later, add and delete KVUsers, and change them by hand."""
        world, name = self.world, self.random.choice(["shop", "mail"])
        user, accounts = world.kube.find(USERS, NAMESPACE, name), world.accounts
        if "auth" not in self._cluster()["spec"]:
            world.change_spec({"auth": {"managed": True}})
            return "sets auth.managed"
        if user is None:
            add_user(world, name, passwordGracePeriodSeconds=20)
            return f"applies KVUser {name}"
        changes = [auth.SetPassword(name, "by hand"), auth.GrantRole(name, "root"), auth.DeleteUser(name)]
        if name in accounts.roles and self.random.random() < 0.7:
            accounts.change(change := self.random.choice(changes))
            return f"etcdctl: {change}"
        world.kube.mark_deleted(USERS, user)
        return f"deletes KVUser {name}"

    def _restore_accounts(self) -> str:
        """Bring back deleted users and roles, as a restore to an earlier time does."""
        accounts = self.world.accounts
        old, self._old_accounts = self._old_accounts, deepcopy(accounts)
        if old is None:
            return ""
        for name in [name for name in accounts.roles if "+cert-" in name]:
            del accounts.roles[name], accounts.passwords[name]  # no time had those of two KVUsers of one name
        accounts.passwords = old.passwords | accounts.passwords
        accounts.roles = old.roles | accounts.roles
        accounts.permissions = old.permissions | accounts.permissions
        accounts.revision += 1
        return f"restores the users {sorted(old.roles)}"

    def _add_person(self) -> str:
        """Make a user by hand, who borrows the roles of the KVUsers."""
        accounts = self.world.accounts
        if not accounts.is_enabled or accounts.people:
            return ""
        accounts.change(auth.AddUser("alice", "hers"))
        accounts.people["alice"] = "hers"
        for role in accounts.permissions:
            accounts.change(auth.GrantRole("alice", role))
        return "etcdctl user add alice"

    def _change_secret(self) -> str:
        """Change a password, or delete a Secret. One copy of root's present password must remain."""
        world, name = self.world, self.random.choice(["demo-root", "shop", "mail"])
        secret = world.kube.find(SECRETS, NAMESPACE, name)
        if secret is None or world.kube.find(SECRETS, NAMESPACE, "demo-root-applied") is None:
            return ""
        if self.random.random() < 0.3:
            world.kube.remove(SECRETS, secret)
            return f"deletes Secret {name}"
        set_secret(world, name, {"password": str(self.random.random())})
        return f"changes the password in Secret {name}"

    # -- backups ---------------------------------------------------------------

    def _change_backups(self) -> str:
        world, pod = self.world, self.world.kube.find(PODS, NAMESPACE, POD)
        if type(world.kube) is not FakeKube:
            return ""  # only the simulated controllers know the archiver's pod
        if pod is not None and self.random.random() < 0.3:
            world.kube.mark_deleted(PODS, pod)
            return "deletes the archiver's pod"
        if pod is not None and self.random.random() < 0.3:
            world.archiver.ask_for_snapshot(world, str(world.now_s))
            return "asks for a backup"
        world.change_spec({"backup": self.random.choice([BACKUP, {**BACKUP, "schedule": "@hourly"}, None])})
        return "changes spec.backup"

    # -- following -------------------------------------------------------------

    def _change_following(self) -> str:
        world, follower = self.world, self.world.follower
        if "follow" not in self._cluster()["spec"]:
            return ""
        kind = self.random.choice(["pod", "workload", "source", "refuse", "settings", "promote", "promote"])
        if kind in ("pod", "workload"):
            resource, name = (PODS, f"{FOLLOWER}-0") if kind == "pod" else (STATEFUL_SETS, FOLLOWER)
            if (live := world.kube.find(resource, NAMESPACE, name)) is not None:
                world.kube.remove(resource, live)
            return f"deletes the follower's {kind}"
        if kind == "source":
            follower.is_source_up = not follower.is_source_up
        elif kind == "refuse":
            follower.refuses = "" if follower.refuses else "the hashes differ"
        elif kind == "settings":
            follower.change(world, maxPauseSeconds=self.random.randint(1, 9))
        else:
            follower.change(world, promote=self.random.choice(["Switch", "Switch", "Force", None]))
        return f"changes following: {kind}"

    # -- readers ---------------------------------------------------------------

    def _change_readers(self) -> str:
        # Only the simulated controllers know the readers' pods.
        return self.world.readers.disturb(self.world) if type(self.world.kube) is FakeKube else ""

    # -- outages ---------------------------------------------------------------

    def _switch_off_or_on(self) -> str:
        world = self.world
        if not isinstance(world, Site):
            return ""
        if world.off_since_s or not (world.has_operator and world.archiver.is_bucket_up):
            world.switch_all_on()
            return "switches everything on again"
        what = self.random.choice([*world.zones, "the operator", "the bucket"])
        world.has_operator, world.archiver.is_bucket_up = what != "the operator", what != "the bucket"
        if what in world.zones:
            world.switch_off(what)
        return f"switches off {what}"

    # -- policies --------------------------------------------------------------

    def _forbid(self) -> str:
        """Install a policy that refuses some requests, or remove all policies."""
        forbidden = self.world.forbidden
        if forbidden:
            forbidden.clear()
            return "removes all policies"
        verb, resource = self.random.choice(
            [("patch", PODS), ("patch", CLAIMS), ("patch", CLUSTERS), ("delete", PODS), ("delete", CLAIMS)]
            + [("apply", one) for one in _OBJECTS]
        )
        forbidden[verb, resource.plural] = self.random.choice([403, 500])
        return f"forbids to {verb} {resource.plural}"


ACTS: Final[Mapping[str, Callable[[Administrator], str]]] = {
    "scale the StatefulSet": Administrator._scale_stateful_set,
    "edit the pod template": Administrator._edit_template,
    "delete an object": Administrator._delete_object,
    "delete a pod": Administrator._delete_pod,
    "edit a pod": Administrator._edit_pod,
    "edit a claim": Administrator._edit_claim,
    "grow a claim": Administrator._grow_claim,
    "delete a claim": Administrator._delete_claim,
    "edit a Service": Administrator._edit_service,
    "resize the volumes": Administrator._resize,
    "change the version": Administrator._change_version,
    "hibernate or wake": Administrator._hibernate_or_wake,
    "restore an old status": Administrator._restore_status,
    "recreate the KVCluster": Administrator._recreate_cluster,
    "update a member": Administrator._update_member,
    "remove a member": Administrator._remove_member,
    "add a member": Administrator._add_member,
    "replace a member in the wrong order": Administrator._replace_in_wrong_order,
    "change users": Administrator._change_users,
    "restore deleted users": Administrator._restore_accounts,
    "add a user by hand": Administrator._add_person,
    "change a password": Administrator._change_secret,
    "change TLS": lambda administrator: change_tls(administrator.world),
    "change backups": Administrator._change_backups,
    "change following": Administrator._change_following,
    "change readers": Administrator._change_readers,
    "switch something off or on": Administrator._switch_off_or_on,
    "forbid something": Administrator._forbid,
    "put requests back": Administrator._sync_git,
    _ADVICE: Administrator.follow_advice,
}
"""Each makes one change and describes it, or returns "" if there is nothing to change."""


async def spend_day(seed: int, steps: int = 300) -> None:
    """Run a cluster with the administrator, then without, until it has recovered.

    Raises:
        InvariantError: a rule was broken, or the cluster neither recovers nor says how to help it.
    """
    choices = random.Random(f"features {seed}")
    spec = {name: deepcopy(one) for name, one in _FEATURES.items() if choices.random() < 0.4}
    zones = choices.choice(_ZONES)
    if seed % 2:
        spec, zones = production_spec(), THREE_ZONES
        spec["backup"] |= deepcopy(BACKUP)  # the simulated bucket, and a fixed time for snapshots
    world = Site(seed, zones=zones, spec=spec)
    slow_down(world, seed, pace_of_seed(seed))
    if "auth" in spec:
        add_user(world, passwordGracePeriodSeconds=20)
    try:
        await _spend_day(world, steps)
    except (InvariantError, AssertionError) as error:
        raise InvariantError(f"seed {seed}: {error!r}\n" + "\n".join(world.log[-80:])) from error


async def _spend_day(world: Site, steps: int) -> None:
    # With authentication, the standby of a source that has none is not ready before its promotion.
    can_settle = not {"auth", "follow"} <= the_cluster(world)["spec"].keys()
    if world.random.random() < 0.8 and can_settle:  # otherwise, begin with the new cluster
        await world.settle()
    world.fault_rate = 0.01
    administrator = Administrator(world)
    share = world.random.choice([0.03, 0.1, 0.3])
    for _ in range(steps):
        await world.step()
        if world.random.random() < share:
            administrator.act()
        if world.accounts.is_enabled and world.random.random() < 0.05:
            administrator.act(world.random.choice(["change users", "change users", "restore deleted users"]))
        if world.random.random() < 0.02:
            world.break_something()
        if world.random.random() < 0.01:
            world.set_replicas(world.random.choice([1, 3, 5]))
        if world.random.random() < 0.02:
            administrator.act("switch something off or on")
    await _come_to_rest(administrator)
    drill = world.random.choice(DRILLS)
    world.say(f"drill: {drill.__name__}")
    await drill(world)
    await _come_to_rest(administrator)


async def _come_to_rest(administrator: Administrator) -> None:
    """Recover, and check that access, backups, readers and following are as the resources say."""
    world = administrator.world
    world.switch_all_on()
    await recover(administrator)
    for _ in range(30):
        problem = unmet_promise(world) or world.archiver.unmet_promise(world)
        problem = problem or world.readers.unmet_promise(world)
        if not (problem := problem or world.follower.unmet_promise(world)):
            return
        world.now_s += 5
        world.run_controllers()
        await world.operator_pass()
        world.check()
    raise InvariantError(problem)


async def recover(administrator: Administrator) -> None:
    """Make no more changes, except for those that the status advises, until the cluster is as specified.

    Raises:
        InvariantError: the cluster neither recovers nor says how to help it, or acknowledged writes are lost.
    """
    world = administrator.world
    committed, identity = (world.cluster.committed, world.cluster.id) if world.cluster else (0, 0)
    world.say("administrator: makes no more changes")
    world.forbidden.clear()
    if world.is_hibernated():
        world.change_spec({"hibernated": False})
    if administrator._cluster()["spec"].get("version") == CRASHING_VERSION:
        world.change_spec({"version": "2"})
    if (spec := administrator._cluster()["spec"]).get("antiAffinity") == "Required" and spec["replicas"] > 3:
        world.set_replicas(3)  # there are no more nodes
    for passes in _PATIENCE:
        if "the old and the new settings" in world.condition("Ready").get("message", ""):
            world.now_s += 180  # a change of TLS gives clients this long
        try:
            world.follower.finish(world)
            await world.settle(passes)
            break
        except InvariantError as error:
            if "not settled" not in str(error):
                raise
            world.say(f"administrator: {administrator.follow_advice() or 'finds no advice in the status'}")
    else:
        raise InvariantError(f"neither recovers nor says how to help it: {world.describe()}")
    assert world.cluster is not None
    if identity and (world.cluster.id != identity or world.cluster.committed < committed):
        raise InvariantError("acknowledged writes are lost")


def _spend(seed: int) -> str:
    logging.disable()
    try:
        asyncio.run(spend_day(seed))
    except InvariantError as error:
        return str(error)
    return ""


def _failures(first: int, count: int) -> Iterator[str]:
    with ProcessPoolExecutor() as pool:
        yield from filter(None, pool.map(_spend, range(first, first + count), chunksize=4))


def main() -> int:
    parser = argparse.ArgumentParser(description="run clusters with a hostile administrator")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds")
    options = parser.parse_args()
    count = 0
    for failure in _failures(options.first, options.seeds):
        count += 1
        print(failure, flush=True)
    print(f"{options.seeds} seeds, {count} failures")
    return 1 if count else 0


if __name__ == "__main__":
    raise SystemExit(main())
