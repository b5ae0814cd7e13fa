"""A simulated Kubernetes cluster for the operator: StatefulSet controller, kubelets and members, in memory.

The operator's own code runs against it unchanged. The simulated parts are simple and strict. Members follow
the rules of the real ones: their exit codes depend on what the volume holds, and none starts with a lost
identity. Every request of the operator is checked against the safety rules; breaking one raises
`InvariantError`.

Nothing here waits. Time is a number, and each part acts only when `step` selects it.
"""

import copy
import random
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Any, Self

from kvclient.tokens import Credentials
from kvnode.server.cluster.bootstrap import JOIN_TIMEOUT_S
from kvnode.status import ReasonCode
from kvoperator.base.kind import Tools
from kvoperator.clients.accounts import AccountsApi
from kvoperator.clients.cache import Cache
from kvoperator.clients.events import EventRecorder
from kvoperator.clients.following import FollowingApi
from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    EVENTS,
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
from kvoperator.clients.member import MemberReport
from kvoperator.cluster.lanes.table import all_lanes
from kvoperator.cluster.reconcile import ClusterReconciler
from kvoperator.errors import (
    KubeConflictError,
    KubeError,
    KubeRefusedError,
    KubeUnavailableError,
    MemberError,
    MemberNotReadyError,
    SecretMissingError,
)
from kvoperator.manifests.credentials import content_of
from kvoperator.model import names
from kvoperator.model.backup_status import ArchiverReport
from kvoperator.model.observed import ClusterId, MemberId, Membership, MemberStatus, MemberView
from kvoperator.model.quantity import parse_quantity
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.status import Images, from_timestamp, to_timestamp
from kvoperator.user.reconcile import UserReconciler
from kvtest.operator.accounts import Accounts, simulated_accounts
from kvtest.operator.archiver import WORKLOAD, SimulatedArchiver
from kvtest.operator.drivers import DRIVERS, IN_USE, Driver, run_trial_job
from kvtest.operator.fake_kube import FakeKube
from kvtest.operator.follower import FOLLOWER, SimulatedFollower
from kvtest.operator.readers import READERS, SimulatedReaders

__all__ = ["InvariantError", "OperatorCrashError", "World", "on_lost_node"]

NAMESPACE = "apps"
NAME = "demo"
EPOCH_S = 1_700_000_000.0
_WAITS = -1
"""A new member runs, and waits to be added."""
_NO_CLUSTER = -2
"""A member without data has found nobody to join, and exits with 1."""
_EXIT_MESSAGES = {
    _NO_CLUSTER: f"no member answers {ReasonCode.NOT_ADDED.tag()}",
    11: "this member is a copy: --peer-domain is ...",
}
OLDEST_IMAGE = "node:d518baa"
"""Its members can't read what the agent writes."""
OLD_IMAGES = (OLDEST_IMAGE, "node:a700486")
"""Their members don't recognize a copy."""
CRASHING_VERSION = "crashes"
HANGING_VERSION = "hangs"
"""Its members run, but never serve."""

_founded: dict[object, Any] = {}


class InvariantError(AssertionError):
    """The operator broke a safety rule."""


class OperatorCrashError(BaseException):
    """Ends the operator's process. It is a BaseException so that the operator can't catch it."""


@dataclass(slots=True)
class Disk:
    """The contents of a volume. In ``World.disks``, None stands for an empty volume."""

    member_id: int
    match: int = 0
    last_founded_s: float = 0
    is_damaged: bool = False
    is_copy: bool = False
    """The data has the IDs and addresses of a cluster in another namespace."""
    format_version: int = 3


@dataclass(slots=True)
class Member:
    id: int
    peer_url: str
    is_learner: bool
    name: str = ""


@dataclass(slots=True)
class Process:
    """A running kvnode."""

    member_id: int
    claim_uid: str


@dataclass(slots=True)
class Cluster:
    """The state that the members agree on: the membership, and the number of committed entries."""

    id: int
    members: dict[int, Member] = field(default_factory=dict)
    readers: dict[int, Member] = field(default_factory=dict)
    removed: set[int] = field(default_factory=set)
    given_up: set[int] = field(default_factory=set)
    """Members that a recovery gave up. Unlike removed members, they don't know it."""
    committed: int = 1
    leader: int | None = None
    term: int = 1
    feature_level: int = 0


class AlwaysLeading:
    """A Lease that is always held."""

    is_held = True

    async def confirm(self, *, is_harmless: bool = False) -> None:
        return None


def on_lost_node(now_s: float) -> list[dict[str, str]]:
    """The conditions of a ready pod after Kubernetes has noticed that its node has failed."""
    unready = {"type": "Ready", "status": "False", "lastTransitionTime": to_timestamp(now_s)}
    return [unready, {"type": "ContainersReady", "status": "True"}]


class World:
    """One KVCluster and its surroundings. A seed always gives the same run."""

    def __init__(
        self,
        seed: int,
        *,
        replicas: int = 3,
        spec: dict[str, Any] | None = None,
        make_kube: Callable[[Callable[[], float]], FakeKube] = FakeKube,
    ) -> None:
        self.random = random.Random(seed)
        self.now_s = EPOCH_S
        self.kube = make_kube(self.clock)
        self.cluster: Cluster | None = None
        self.accounts = Accounts()
        self.archiver = SimulatedArchiver()
        self.follower = SimulatedFollower()
        self.readers = SimulatedReaders()
        self.disks: dict[str, Disk | None] = {}
        self.processes: dict[str, Process] = {}
        """The running members, by pod uid."""
        self.intruders: set[str] = set()
        """The pods, by uid, whose members run on copied data and so connect to the original."""
        self.restoring: set[str] = set()
        """The pods, by uid, in which a backup tool's init container is still filling the volume."""
        self.backoff_until: dict[str, float] = {}
        self.log: list[str] = []
        self.is_operator_acting = False
        self.fault_rate = 0.0
        self.expects_bugs = False
        self.default_image = "node:1"
        self.agent_image = "operator:1"
        self.forbidden: dict[tuple[str, str], int] = {}
        """Requests of the operator that a policy refuses: verb, type, and the HTTP status of the answer."""
        self.missing_classes: set[str | None] = set()
        """Storage classes that don't exist. None stands for the default."""
        self.max_claims = 100
        """A resource quota for volume claims."""
        self.max_bytes = 2**50
        """The largest volume that can be made."""
        self.data_bytes = 2**20
        self.allows_growth = True
        """Whether the storage class allows volumes to grow."""
        self._growing_since_s: dict[tuple[str, str], float] = {}
        self._ids = iter(range(0x1000, 0x100000))
        self.kube.before, self.kube.after, self.kube.delay = self._before, self._after, self._delay
        self.restart_operator()
        self.kube.put(
            CLUSTERS,
            {
                "apiVersion": CLUSTERS.api_version,
                "kind": CLUSTERS.kind,
                "metadata": {"name": NAME, "namespace": NAMESPACE},
                "spec": {"replicas": replicas, "storage": {"size": "1Gi"}, **(spec or {})},
            },
        )

    @classmethod
    async def founded(cls, seed: int, *, replicas: int = 3, spec: dict[str, Any] | None = None) -> Self:
        """A settled cluster with a new operator. It is built once for the same arguments, and then copied."""
        key = cls, seed, replicas, repr(spec), tuple(lane.propose for lane in all_lanes().values())
        if key not in _founded:
            original = cls(seed, replicas=replicas, spec=spec)
            await original.settle()
            original.kube.forget_events()
            del original.reconciler, original.users, original.cache  # metrics can't be copied
            _founded[key] = original
        world = copy.deepcopy(_founded[key])
        world.restart_operator()
        return world

    def clock(self) -> float:
        return self.now_s

    def say(self, text: str) -> None:
        self.log.append(f"{self.now_s - EPOCH_S:7.0f} {text}")

    # -- the operator ----------------------------------------------------------

    def object_changed(self, resource: ResourceType, obj: Manifest) -> None:
        """The operator's cache reports a change."""

    def restart_operator(self) -> None:
        async def connect(namespace: str, spec: ClusterSpec) -> "FakeMembers":
            if spec.root_secret is None or spec.auth_secret is None:
                return FakeMembers(self)
            content = content_of(await self.cache.get(SECRETS, namespace, spec.auth_secret))
            if "password" not in content:
                raise SecretMissingError(f"Secret {spec.auth_secret} does not exist")
            return FakeMembers(self, Credentials("root", content["password"].decode()))

        async def ask_archiver(_address: str) -> ArchiverReport:
            return self.archiver.report(self)

        watched = {type_: labels for lane in all_lanes().values() for type_, labels in lane.watched.items()}
        self.cache = Cache(self.kube, watched=watched, on_change=self.object_changed, clock=self.clock)
        self.reconciler = ClusterReconciler(
            Tools(
                cache=self.cache,
                kube=self.kube,
                connect=connect,
                events=EventRecorder(self.kube, "test"),
                guard=AlwaysLeading(),
                default_images=Images(node=self.default_image, agent=self.agent_image),
                clock=self.clock,
                ask_archiver=ask_archiver,
            )
        )
        self.users = UserReconciler(self.reconciler.tools)

    def open_accounts(self, credentials: Credentials | None) -> AbstractAsyncContextManager[AccountsApi]:
        return simulated_accounts(self, credentials)

    async def admits(self, credentials: Credentials | None) -> bool:
        return self.accounts.admits(credentials)

    async def operator_pass(self) -> float | None:
        """Run one pass. Handle a crash or an API failure as the real process would."""
        await self.fill_cache()
        self.is_operator_acting = True
        try:
            delay_s = await self.reconciler.run_pass(NAMESPACE, NAME)
            if delay_s is None and await self.cache.get(CLUSTERS, NAMESPACE, NAME) is None:
                memory = self.reconciler._memories
                self._require(not memory, f"the operator remembers a deleted cluster: {memory}")
            for user in list(self.kube.all(USERS, NAMESPACE)):
                await self.users.run_pass(NAMESPACE, user["metadata"]["name"])
            return delay_s
        except OperatorCrashError:
            self.say("operator crashed")
            self.restart_operator()
            return 0.0
        except KubeError:
            return 2.0
        finally:
            self.is_operator_acting = False
            # The operator survives any error in a lane, including an InvariantError.
            bugs = self.reconciler.tools.metrics.passes.labels("bug")._value.get()
            self._require(not bugs or self.expects_bugs, "a lane has failed: see the operator's log")

    async def fill_cache(self) -> None:
        """Bring the operator's copies up to date. While there are faults, watches lag or break."""
        if self.random.random() < self.fault_rate:
            self.kube.forget_events()
        for feed in self.cache.feeds.values():
            await feed.follow()

    def _delay(self, events: int) -> int:
        return self.random.choice([0, 0, 1, events // 2, events]) if self.fault_rate and events else 0

    def _before(self, verb: str, plural: str, obj: Manifest | None) -> None:
        if not self.is_operator_acting:
            return
        code = self.forbidden.get((verb, plural), 0)
        if code:
            refused = KubeRefusedError if code < 500 else KubeUnavailableError
            raise refused(f"a policy refuses to {verb} {plural}", code=code)
        if verb not in ("get", "list") and plural != "events":
            self.say(f"operator: {verb} {plural} {(obj or {}).get('metadata', {}).get('name', '')}")
            self._check_write(verb, plural, obj)
            if (
                (verb, plural) == ("patch", "persistentvolumeclaims")
                and "spec" in (obj or {})
                and not self._may_grow(obj.get("metadata", {}).get("name", ""))
            ):
                raise KubeRefusedError("the storage class must support resize", code=403)
        self._maybe_fail(verb, is_after=False)

    def _may_grow(self, claim_name: str) -> bool:
        claim = self.kube.find(CLAIMS, NAMESPACE, claim_name) or {"spec": {}}
        return (
            self.allows_growth and DRIVERS.get(claim["spec"].get("storageClassName"), Driver()).allows_growth
        )

    def _after(self, verb: str, _plural: str, _obj: Manifest | None) -> None:
        if self.is_operator_acting:
            self._maybe_fail(verb, is_after=True)

    def _maybe_fail(self, verb: str, *, is_after: bool) -> None:
        """Sometimes crash the operator, lose an answer, or report a conflict before the request."""
        if self.random.random() >= self.fault_rate:
            return
        kind = self.random.choice(["crash", "lost", "conflict"])
        if kind == "crash":
            raise OperatorCrashError
        if kind == "conflict" and not is_after and verb not in ("get", "list"):
            raise KubeConflictError("injected", code=409)
        raise KubeUnavailableError("injected", code=0)

    # -- safety rules ----------------------------------------------------------

    def voters(self) -> list[Member]:
        return [one for one in self.cluster.members.values() if not one.is_learner] if self.cluster else []

    def running_ids(self) -> set[int]:
        return {process.member_id for process in self.processes.values()}

    def healthy_ids(self) -> set[int]:
        """Running members that have all committed entries."""
        assert self.cluster is not None
        return {
            process.member_id
            for process in self.processes.values()
            if process.member_id in self.cluster.members and self._is_caught_up(process)
        }

    def _is_caught_up(self, process: Process) -> bool:
        assert self.cluster is not None
        disk = self.disks.get(process.claim_uid)
        return disk is not None and disk.match >= self.cluster.committed

    def has_quorum(self, *, without: int | None = None, removed: int | None = None) -> bool:
        voters = [one.id for one in self.voters() if one.id != removed]
        healthy = self.healthy_ids() - {without}
        return sum(one in healthy for one in voters) >= len(voters) // 2 + 1

    def _check_write(self, verb: str, plural: str, obj: Manifest | None) -> None:
        if (obj or {}).get("metadata", {}).get("name", "").startswith((WORKLOAD, FOLLOWER, READERS)):
            return
        if verb == "delete" and plural == "persistentvolumeclaims" and obj is not None:
            self._check_volume(obj, "is deleted")
            if self.disks.get(obj["metadata"]["uid"]) and not self.is_deleted():
                is_spare = self.cluster is not None and self.has_quorum()
                self._require(is_spare, f"{obj['metadata']['name']} is deleted while no quorum serves")
        if verb == "apply" and plural == "statefulsets" and obj is not None:
            self._check_replicas(obj["spec"]["replicas"])
        if verb == "delete" and plural == "pods" and obj is not None:
            self._require(obj["metadata"]["uid"] not in self.restoring, "a volume's restore is interrupted")
        is_kept = self.cluster is not None and not self.is_deleted()
        if verb == "delete" and plural == "pods" and obj is not None and is_kept:
            assert self.cluster is not None
            claim = self.claim_of(obj)
            if claim is not None and "deletionTimestamp" in claim["metadata"]:
                self._check_volume(claim, "goes with its pod")
            process = self.processes.get(obj["metadata"]["uid"])
            if process is not None and len(self.voters()) > 1 and not self.is_hibernated():
                member = self.cluster.members.get(process.member_id)
                if member is not None and not member.is_learner:
                    self._require(
                        self.has_quorum(without=member.id) or not self.has_quorum(),
                        f"deleting pod {obj['metadata']['name']} stops the quorum",
                    )
        if plural == "services" and obj is not None and obj["metadata"].get("name") == NAME:
            live = self.kube.find(CLUSTERS, NAMESPACE, NAME)
            assert live is not None
            self._require(
                "clusterID" in (live.get("status") or {}),
                "the client Service exists before the status has the cluster ID",
            )
            for pod in self.kube.all(PODS, NAMESPACE):
                self._require(
                    "deletionTimestamp" in pod["metadata"] or not self._may_found(pod),
                    "the client Service exists while a pod could still found a cluster",
                )

    def is_deleted(self) -> bool:
        live = self.kube.find(CLUSTERS, NAMESPACE, NAME)
        return live is None or "deletionTimestamp" in live["metadata"]

    def is_hibernated(self) -> bool:
        live = self.kube.find(CLUSTERS, NAMESPACE, NAME)
        return live is not None and bool(live["spec"].get("hibernated"))

    def _check_volume(self, claim: Manifest, what: str) -> None:
        """Fail if the volume holds the data of a current member."""
        disk = self.disks.get(claim["metadata"]["uid"])
        if disk is not None and self.cluster is not None and not self.is_deleted():
            self._require(
                disk.member_id not in self.cluster.members,
                f"volume {claim['metadata']['name']} of member {disk.member_id:x} {what}",
            )

    def _check_replicas(self, replicas: int) -> None:
        """Fail if a member's pod would be scaled away, unless a recovery stops it and its volume stays."""
        workload = self.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
        if workload is None or self.cluster is None or (replicas == 0 and self.is_hibernated()):
            return
        is_recovering = self.status().get("operation", {}).get("type") == "Recover"
        for ordinal in range(replicas, workload["spec"]["replicas"]):
            claim = self.kube.find(CLAIMS, NAMESPACE, names.claim_name(NAME, ordinal))
            pod = self.kube.find(PODS, NAMESPACE, names.pod_name(NAME, ordinal))
            if claim is not None and (
                not is_recovering or (pod and "deletionTimestamp" in claim["metadata"])
            ):
                self._check_volume(claim, "loses its pod")

    def _require(self, holds: bool, what: str) -> None:
        if not holds:
            raise InvariantError(what)

    # -- members ---------------------------------------------------------------

    def elect(self) -> None:
        """Elect a leader if a majority runs and a running voter has all committed entries."""
        cluster = self.cluster
        if cluster is None:
            return
        voters = [one.id for one in self.voters()]
        running = self.running_ids()
        has_majority = sum(one in running for one in voters) >= len(voters) // 2 + 1
        candidates = sorted(one for one in voters if one in self.healthy_ids())
        if not has_majority or not candidates:
            cluster.leader = None
        elif cluster.leader not in candidates:
            cluster.leader = self.random.choice(candidates)
            cluster.term += 1

    def replicate(self) -> None:
        """Let running members copy missing entries from the leader."""
        if self.cluster is None or self.cluster.leader is None:
            return
        for process in self.processes.values():
            disk = self.disks.get(process.claim_uid)
            if disk is not None and process.member_id in self.cluster.members:
                disk.match = min(self.cluster.committed, disk.match + 40)

    def commit(self, count: int = 1) -> bool:
        """Commit more entries, if there is a quorum. All healthy members store them at once."""
        self.elect()
        if self.cluster is None or self.cluster.leader is None or not self.has_quorum():
            return False
        healthy = self.healthy_ids()
        self.cluster.committed += count
        for process in self.processes.values():
            disk = self.disks[process.claim_uid]
            if disk is not None and process.member_id in healthy:
                disk.match = self.cluster.committed
        return True

    def add_learner(self, peer_url: str) -> int:
        assert self.cluster is not None
        member = Member(id=next(self._ids), peer_url=peer_url, is_learner=True)
        self.cluster.members[member.id] = member
        return member.id

    def _start_member(self, pod: Manifest, claim: Manifest) -> int | None:
        """Start a member as kvnode would. Return its exit code, _WAITS, or None if it runs."""
        claim_uid = claim["metadata"]["uid"]
        disk = self.disks[claim_uid]
        name = pod["metadata"]["name"]
        url = self._peer_url(name)
        annotations = pod["metadata"]["annotations"]
        founders = [one.split("=")[0] for one in annotations[names.ANNOTATION_INITIAL_CLUSTER].split(",")]
        is_new = annotations[names.ANNOTATION_INITIAL_STATE] == "new"
        if annotations[names.ANNOTATION_INITIAL_STATE] not in ("new", "existing"):
            return 2
        container = pod["spec"]["containers"][0]
        awaits_founder = is_new and name not in founders
        if awaits_founder and disk is None and names.FOUNDER_VARIABLE not in str(container.get("env")):
            return 1
        flags = dict(arg.partition("=")[::2] for arg in container.get("args", ()))
        forced = flags.get("--force-new-cluster-member")
        if forced and (forced != name or disk is None):
            return 1
        if disk is not None and disk.is_copy:
            return self._start_on_copy(pod)
        if disk is None and self._may_found(pod):
            if self.cluster is not None:
                used = [one for one in self.disks.values() if one is not None]
                live = self.kube.find(CLUSTERS, NAMESPACE, NAME) or {}
                was_founded = "clusterID" in (live.get("status") or {})
                self._require(not used and not was_founded, "the cluster is founded a second time")
            member = Member(id=next(self._ids), peer_url=url, is_learner=False, name=name)
            self.cluster = Cluster(id=next(self._ids), members={member.id: member})
            self.disks[claim_uid] = Disk(member_id=member.id, match=1)
            self._run(pod, member.id, claim_uid)
            self.say(f"{name} founded the cluster as {member.id:x}")
            return None
        if disk is None:
            known = next(
                (one for one in (self.cluster or Cluster(0)).members.values() if one.peer_url == url), None
            )
            if not self.processes:
                return _WAITS if awaits_founder else _NO_CLUSTER
            age_s = self.now_s - from_timestamp(pod["metadata"]["creationTimestamp"])
            may_give_up = not awaits_founder and (self.fault_rate or age_s >= JOIN_TIMEOUT_S)
            if known is None and (not may_give_up or self.random.random() < 0.95):
                return _WAITS
            if self.cluster is None or self.cluster.leader is None or known is None:
                return 1
            if known.name:
                return 10
            if not self.commit():
                return 1
            known.name = name
            self.disks[claim_uid] = Disk(member_id=known.id, last_founded_s=self.now_s)
            self._run(pod, known.id, claim_uid)
            self.say(f"{name} joined as {known.id:x}")
            return None
        if disk.is_damaged:
            return 13
        environment = {one["name"]: one.get("value") for one in container.get("env", ())}
        requested_s = int(environment.get("ETCD_FORCE_NEW_CLUSTER_TIME", 0))
        if forced and (not requested_s or requested_s > disk.last_founded_s):
            disk.last_founded_s = requested_s
            self._force_new_cluster(
                disk, Member(id=disk.member_id, peer_url=url, is_learner=False, name=name)
            )
        if self.cluster is not None:
            self._require(disk.member_id not in self.cluster.given_up, f"{name} starts as a former member")
        if self.cluster is None or disk.member_id not in self.cluster.members:
            return 12
        self._run(pod, disk.member_id, claim_uid)
        return None

    def _start_on_copy(self, pod: Manifest) -> int:
        container = pod["spec"]["containers"][0]
        if container["image"] not in OLD_IMAGES and "ETCD_PEER_DOMAIN" in str(container["env"]):
            return 11
        is_restored = (
            f".{NAMESPACE}.svc" not in pod["metadata"]["annotations"][names.ANNOTATION_INITIAL_CLUSTER]
        )
        self._require(is_restored, f"the operator starts {pod['metadata']['name']} on copied data")
        self.intruders.add(pod["metadata"]["uid"])
        return _WAITS

    def _detach(self, pod: Manifest, claim: Manifest) -> str:
        """Run the init container that detaches a copy, if the pod has it. Return its error."""
        name, disk = pod["metadata"]["name"], self.disks[claim["metadata"]["uid"]]
        for container in pod["spec"].get("initContainers", ()):
            if container["name"] != names.DETACH_CONTAINER:
                continue
            if f"--member={name}" not in container["args"]:
                return "only another member may start"
            if disk is None or disk.is_damaged:
                return "the data can't be read"
            if disk.is_copy:
                self._require(not self.processes, "a second member is detached while the first one runs")
                member = Member(
                    id=next(self._ids), peer_url=self._peer_url(name), is_learner=False, name=name
                )
                self.cluster = Cluster(id=next(self._ids), members={member.id: member}, committed=disk.match)
                disk.member_id, disk.is_copy, disk.format_version = member.id, False, 4
                self.say(f"{name} was detached as {member.id:x}")
        return ""

    def _may_found(self, pod: Manifest) -> bool:
        """With other members in its initial cluster, it would need their votes to found anything."""
        annotations, name = pod["metadata"]["annotations"], pod["metadata"]["name"]
        is_new = annotations.get(names.ANNOTATION_INITIAL_STATE) == "new"
        return is_new and annotations[names.ANNOTATION_INITIAL_CLUSTER] == f"{name}={self._peer_url(name)}"

    def _force_new_cluster(self, disk: Disk, member: Member) -> None:
        """``--force-new-cluster``: the member alone forms the membership, and its log counts as committed."""
        assert self.cluster is not None
        others = set(self.cluster.members) - {disk.member_id}
        self._require(
            not others & self.running_ids(), "other members run while one is forced to form a new cluster"
        )
        if others:
            self.say(f"{disk.member_id:x} forms a new cluster alone")
            self._require(not self.has_quorum(), "a recovery gives up members that still have a quorum")
        self.cluster.members = {disk.member_id: self.cluster.members.get(disk.member_id, member)}
        self.cluster.given_up = (self.cluster.given_up | others) - {disk.member_id}
        self.cluster.committed = disk.match
        self.cluster.readers.clear()

    def _run(self, pod: Manifest, member_id: int, claim_uid: str) -> None:
        for other in self.processes.values():
            self._require(other.member_id != member_id, f"member {member_id:x} runs twice")
        self.processes[pod["metadata"]["uid"]] = Process(member_id=member_id, claim_uid=claim_uid)

    def _peer_url(self, pod_name: str) -> str:
        """The URL in the pod's flags."""
        ordinal, pod = names.ordinal_of(NAME, pod_name), self.kube.find(PODS, NAMESPACE, pod_name)
        assert ordinal is not None
        known = pod["metadata"]["annotations"].get(names.ANNOTATION_INITIAL_CLUSTER, "") if pod else ""
        return names.peer_url(NAME, NAMESPACE, ordinal, has_tls="=https:" in known)

    # -- controllers -----------------------------------------------------------

    def run_garbage_collector(self) -> None:
        """Delete the objects of a deleted KVCluster."""
        live = self.kube.find(CLUSTERS, NAMESPACE, NAME)
        for resource in (SERVICE_ACCOUNTS, SERVICES, DISRUPTION_BUDGETS, NETWORK_POLICIES, STATEFUL_SETS):
            for obj in list(self.kube.all(resource, NAMESPACE)):
                owners = {one["uid"] for one in obj["metadata"].get("ownerReferences") or ()}
                if owners and (live is None or live["metadata"]["uid"] not in owners):
                    self.kube.remove(resource, obj)

    def run_stateful_set(self) -> None:
        """The StatefulSet controller, with the policies OnDelete and Parallel."""
        workload = self.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
        replicas = workload["spec"]["replicas"] if workload is not None else 0
        # While it can't create a claim, it doesn't get to the pods that it should stop.
        claims = {claim["metadata"]["name"] for claim in self.kube.all(CLAIMS, NAMESPACE)}
        is_stuck = len(claims) >= self.max_claims and any(
            names.claim_name(NAME, ordinal) not in claims for ordinal in range(replicas)
        )
        for pod in list(self.kube.all(PODS, NAMESPACE)):
            if "deletionTimestamp" in pod["metadata"] or not self._is_owned(workload, pod):
                continue
            ordinal = names.ordinal_of(NAME, pod["metadata"]["name"])
            assert ordinal is not None
            has_ended = pod["status"]["phase"] in ("Failed", "Succeeded")
            if (ordinal >= replicas and not is_stuck) or (has_ended and self.random.random() < 0.3):
                # An adoption has replaced the stored object.
                self.kube.mark_deleted(PODS, self.kube.find(PODS, NAMESPACE, pod["metadata"]["name"]))
        if workload is None:
            return
        template = workload["spec"]["template"]
        for ordinal in range(replicas):
            name = names.pod_name(NAME, ordinal)
            if self.kube.find(PODS, NAMESPACE, name) is not None:
                continue
            claim = self.kube.find(CLAIMS, NAMESPACE, names.claim_name(NAME, ordinal))
            if claim is not None and "deletionTimestamp" in claim["metadata"]:
                continue
            if claim is None and not self._make_claim(workload, ordinal):
                continue
            self.kube.put(
                PODS,
                {
                    "apiVersion": "v1",
                    "kind": "Pod",
                    "metadata": {
                        "name": name,
                        "namespace": NAMESPACE,
                        "labels": dict(template["metadata"]["labels"]),
                        "annotations": dict(template["metadata"]["annotations"]),
                        "ownerReferences": [{"kind": "StatefulSet", "uid": workload["metadata"]["uid"]}],
                    },
                    "spec": {
                        "containers": template["spec"]["containers"],
                        "initContainers": template["spec"].get("initContainers", []),
                        "nodeSelector": template["spec"].get("nodeSelector", {}),
                        "affinity": template["spec"].get("affinity", {}),
                        "volumes": [
                            *template["spec"]["volumes"],
                            {"persistentVolumeClaim": {"claimName": names.claim_name(NAME, ordinal)}},
                        ],
                    },
                    "status": {"phase": "Pending"},
                },
            )

    def _is_owned(self, workload: Manifest | None, pod: Manifest) -> bool:
        """Whether the pod belongs to the StatefulSet, after adopting or releasing it by its labels.

        Deletes the pod if all its owners are gone.
        """
        live = {
            one["metadata"]["uid"] for one in (workload, self.kube.find(CLUSTERS, NAMESPACE, NAME)) if one
        }
        before = pod["metadata"].get("ownerReferences") or []
        if before and not any(one["uid"] in live for one in before):
            self.kube.mark_deleted(PODS, pod)
            return False
        if workload is None:
            return False
        selector = workload["spec"]["selector"]["matchLabels"]
        is_selected = selector.items() <= (pod["metadata"].get("labels") or {}).items()
        owners = [{"kind": "StatefulSet", "uid": workload["metadata"]["uid"]}] if is_selected else []
        owners += [one for one in before if one.get("kind") == CLUSTERS.kind and one["uid"] in live]
        if owners != before:
            self.kube.update(PODS, pod, lambda one: one["metadata"].update(ownerReferences=owners))
        return is_selected

    def _make_claim(self, workload: Manifest, ordinal: int) -> bool:
        template = workload["spec"]["volumeClaimTemplates"][0]
        name = names.claim_name(NAME, ordinal)
        if len(list(self.kube.all(CLAIMS, NAMESPACE))) >= self.max_claims:
            refusal = f'persistentvolumeclaims "{name}" is forbidden: exceeded quota: claims'
            self._warn(workload, "FailedCreate", f"create Claim {name} failed error: {refusal}")
            return False
        claim = self.kube.put(
            CLAIMS,
            {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "metadata": {
                    "name": name,
                    "namespace": NAMESPACE,
                    "labels": dict(template["metadata"]["labels"]),
                },
                "spec": template["spec"],
                "status": {"phase": "Pending", "conditions": [IN_USE]},
            },
        )
        self.disks[claim["metadata"]["uid"]] = None
        self._provision(claim)
        return True

    def _provision(self, claim: Manifest) -> None:
        """Make a claim's volume, or let it grow."""
        wanted = claim["spec"]["resources"]["requests"]["storage"]
        capacity = parse_quantity(claim["status"].get("capacity", {}).get("storage", 0))
        if capacity >= parse_quantity(wanted) or "deletionTimestamp" in claim["metadata"]:
            return
        storage_class = claim["spec"].get("storageClassName")
        driver = DRIVERS.get(storage_class, Driver())
        if capacity and driver.growth_s is None:
            return
        since_s = self._growing_since_s.setdefault((claim["metadata"]["uid"], wanted), self.now_s)
        if storage_class in self.missing_classes:
            if storage_class is not None:  # otherwise there is only a Normal Event
                message = f'storageclass.storage.k8s.io "{storage_class}" not found'
                self._warn(claim, "ProvisioningFailed", message)
        elif parse_quantity(wanted) > parse_quantity(driver.disk or self.max_bytes):
            self._warn(claim, "VolumeResizeFailed", f"{wanted} is more than the disk array has")
            if capacity:
                given_up = {"allocatedResourceStatuses": {"storage": "ControllerResizeInfeasible"}}
                self.kube.update(CLAIMS, claim, lambda live: live["status"].update(given_up))
        elif capacity and self.now_s - since_s < driver.growth_s:
            self._warn(claim, "VolumeResizeFailed", "rpc error: code = DeadlineExceeded")
        else:
            bound = {"phase": "Bound", "capacity": {"storage": driver.disk or wanted}, "conditions": [IN_USE]}
            self.kube.update(CLAIMS, claim, lambda one: one.update(status=bound))

    def _warn(self, about: Manifest, reason: str, message: str) -> None:
        kind, name, uid = about["kind"], about["metadata"]["name"], about["metadata"]["uid"]
        event = {
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"name": f"{name}.{reason}", "namespace": NAMESPACE},
            "involvedObject": {"kind": kind, "name": name, "uid": uid},
            "type": "Warning",
            "reason": reason,
            "message": message,
            "lastTimestamp": to_timestamp(self.now_s),
        }
        self.kube.put(EVENTS, event)

    def run_claim_controller(self) -> None:
        """Make and resize volumes. Remove deleted claims that no pod uses any more, and their data."""
        for claim in list(self.kube.all(CLAIMS, NAMESPACE)):
            self._provision(claim)
            ordinal = names.ordinal_of(NAME, claim["metadata"]["name"])
            assert ordinal is not None
            in_use = self.kube.find(PODS, NAMESPACE, names.pod_name(NAME, ordinal)) is not None
            if "deletionTimestamp" in claim["metadata"] and not in_use:
                self.disks.pop(claim["metadata"]["uid"], None)
                self.kube.remove(CLAIMS, claim)

    def run_kubelet(self, pod: Manifest) -> None:
        """One sync of a pod by its kubelet."""
        uid, name = pod["metadata"]["uid"], pod["metadata"]["name"]
        if "deletionTimestamp" in pod["metadata"]:
            self._stop(uid)
            self.kube.remove(PODS, pod)
            return
        if pod["status"]["phase"] in ("Failed", "Succeeded"):
            return
        if uid in self.processes:
            self._show_running(pod)
            return
        if self.backoff_until.get(uid, 0) > self.now_s:
            return
        ordinal = names.ordinal_of(NAME, name)
        assert ordinal is not None
        claim = self.kube.find(CLAIMS, NAMESPACE, names.claim_name(NAME, ordinal))
        if claim is None or claim["status"]["phase"] != "Bound":
            return
        if uid in self.restoring:
            return
        if error := self._detach(pod, claim):
            failed = {"name": "detach", "state": {"terminated": {"exitCode": 1, "message": error}}}
            status = {"phase": "Pending", "initContainerStatuses": [failed]}
            self.kube.update(PODS, pod, lambda one: one.update(status=status))
            return
        disk = self.disks[claim["metadata"]["uid"]]
        if disk and disk.format_version > 3 and pod["spec"]["containers"][0]["image"] == OLDEST_IMAGE:
            self._show_exit(pod, 1, "format version 4 is not 3")
            return
        version = pod["spec"]["containers"][0]["image"].rpartition(":")[2]
        if version == CRASHING_VERSION:
            self._show_exit(pod, 1, "this image is broken")
            return
        code = _WAITS if version == HANGING_VERSION else self._start_member(pod, claim)
        if code in (None, _WAITS):
            self._show_running(pod)
        else:
            self.say(f"{name} exited with {code}")
            self._show_exit(pod, max(code, 1), _EXIT_MESSAGES.get(code, ""))

    def _stop(self, pod_uid: str) -> None:
        self.processes.pop(pod_uid, None)
        self.intruders.discard(pod_uid)
        self.elect()

    def _show_running(self, pod: Manifest) -> None:
        process, is_ready = self.processes.get(pod["metadata"]["uid"]), False
        if process is not None:
            assert self.cluster is not None
            member = self.cluster.members.get(process.member_id)
            if member is None:
                # A member stops when it learns that it was removed.
                self._stop(pod["metadata"]["uid"])
                self._show_exit(pod, 12)
                return
            is_ready = not member.is_learner and self._is_caught_up(process)

        last_state = (pod["status"].get("containerStatuses") or [{}])[0].get("lastState", {})
        status = {
            "phase": "Running",
            "conditions": [{"type": "Ready", "status": str(is_ready)}],
            "containerStatuses": [
                {"name": names.CONTAINER, "state": {"running": {}}, "lastState": last_state}
            ],
        }
        if pod["status"] != status:
            self.kube.update(PODS, pod, lambda one: one.update(status=status))

    def _show_exit(self, pod: Manifest, code: int, message: str = "") -> None:
        ended = {"terminated": {"exitCode": code, "message": message, "finishedAt": to_timestamp(self.now_s)}}
        self.backoff_until[pod["metadata"]["uid"]] = self.now_s + self.random.choice([2, 10, 40])

        def change(pod: Manifest) -> None:
            pod["status"] = {
                "phase": "Running",
                "conditions": [
                    {"type": "Ready", "status": "False", "lastTransitionTime": to_timestamp(self.now_s)}
                ],
                "containerStatuses": [
                    {
                        "name": names.CONTAINER,
                        "state": {"waiting": {"reason": "CrashLoopBackOff"}},
                        "lastState": ended,
                    }
                ],
            }

        self.kube.update(PODS, pod, change)

    # -- faults ----------------------------------------------------------------

    def claim_of(self, pod: Manifest) -> Manifest | None:
        ordinal = names.ordinal_of(NAME, pod["metadata"]["name"])
        assert ordinal is not None
        return self.kube.find(CLAIMS, NAMESPACE, names.claim_name(NAME, ordinal))

    def intact_ids(self) -> set[int]:
        """Members with all committed entries on an undamaged volume that isn't being deleted."""
        assert self.cluster is not None
        disks = [
            self.disks.get(claim["metadata"]["uid"])
            for claim in self.kube.all(CLAIMS, NAMESPACE)
            if "deletionTimestamp" not in claim["metadata"]
        ]
        return {
            disk.member_id
            for disk in disks
            if disk is not None and not disk.is_damaged and disk.match >= self.cluster.committed
        }

    def can_lose(self, claim: Manifest | None) -> bool:
        """Whether a quorum survives the loss of this volume. The tests destroy no more than that."""
        disk = self.disks.get(claim["metadata"]["uid"]) if claim is not None else None
        if self.cluster is None or disk is None or disk.member_id not in self.cluster.members:
            return False
        intact, voters = self.intact_ids() - {disk.member_id}, [one.id for one in self.voters()]
        return sum(one in intact for one in voters) >= len(voters) // 2 + 1

    def may_stop(self, pod: Manifest) -> bool:
        """Whether the pod may stop. If its claim was deleted, the volume is lost with the pod."""
        claim = self.claim_of(pod)
        return claim is None or "deletionTimestamp" not in claim["metadata"] or self.can_lose(claim)

    def break_something(self) -> None:
        pods = list(self.kube.all(PODS, NAMESPACE))
        if not pods:
            return
        pod = self.random.choice(pods)
        name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        kind = self.random.choice(["kill", "delete", "evict", "lose", "damage", "kill all"])
        claim = self.claim_of(pod)
        if (kind in ("lose", "damage") and not self.can_lose(claim)) or not self.may_stop(pod):
            return
        self.say(f"world: {kind} {name}")
        if kind == "kill":
            self._stop(uid)
        elif kind == "kill all":
            self.processes.clear()
            self.elect()
        elif kind == "delete":
            self.kube.mark_deleted(PODS, pod)
        elif kind == "evict":
            self._stop(uid)

            def evict(pod: Manifest) -> None:
                pod["status"] = {"phase": "Failed", "reason": "Evicted"}

            self.kube.update(PODS, pod, evict)
        elif kind == "lose" and claim is not None:
            self._stop(uid)
            self.kube.mark_deleted(CLAIMS, claim)
            self.kube.remove(PODS, pod)
        elif kind == "damage" and claim is not None:
            disk = self.disks[claim["metadata"]["uid"]]
            self._stop(uid)
            if disk is not None:
                disk.is_damaged = True

    def wipe_disks(self) -> None:
        """All nodes restart with blank local disks. The claims and their marks stay."""
        self.processes.clear()
        self.disks = dict.fromkeys(self.disks)

    def set_replicas(self, replicas: int) -> None:
        self.change_spec({"replicas": replicas})

    def change_spec(self, fields: Mapping[str, Any]) -> None:
        self.say(f"user: {dict(fields)}")
        live = self.kube.find(CLUSTERS, NAMESPACE, NAME)
        assert live is not None
        self.kube.update(CLUSTERS, live, lambda obj: obj["spec"].update(fields))

    # -- steps -----------------------------------------------------------------

    def run_controllers(self) -> None:
        """Run everything except the operator once, in random order."""
        parts = [
            self.run_garbage_collector,
            self.run_stateful_set,
            self.run_claim_controller,
            self.elect,
            self.replicate,
        ]
        self.random.shuffle(parts)
        for part in parts:
            part()
        pods = list(self.kube.all(PODS, NAMESPACE))
        self.random.shuffle(pods)
        for pod in pods:
            live = self.kube.find(PODS, NAMESPACE, pod["metadata"]["name"])
            if live is not None:
                self.run_kubelet(live)
        self.elect()
        self.archiver.run(self)
        self.follower.run(self)
        self.readers.run(self)
        run_trial_job(self, NAMESPACE)

    async def step(self) -> None:
        """Do one random thing."""
        self.now_s += self.random.choice([0, 1, 1, 2, 5])
        kind = self.random.choices(
            ["operator", "controllers", "write", "stateful set", "claims"], weights=[5, 5, 3, 1, 1]
        )[0]
        if kind == "operator":
            await self.operator_pass()
        elif kind == "controllers":
            self.run_controllers()
        elif kind == "write":
            self.commit(self.random.choice([1, 1, 10, 100]))
        elif kind == "stateful set":
            self.run_stateful_set()
        else:
            self.run_claim_controller()
        self.check()

    async def settle(self, limit: int = 400) -> int:
        """Run without faults until the cluster is as specified. Return the number of passes."""
        self.fault_rate = 0.0
        for count in range(limit):
            self.now_s += 1
            self.run_controllers()
            await self.operator_pass()
            self.check()
            if self.is_settled():
                return count
        raise InvariantError(f"not settled after {limit} passes: {self.describe()}")

    def check(self) -> None:
        """Check the rules that hold at every moment."""
        if self.cluster is None:
            return
        learners = [one for one in self.cluster.members.values() if one.is_learner]
        self._require(len(learners) <= 1, "two learners at a time")
        self._require(bool(self.voters()), "no voter is left")

    def status(self) -> dict[str, Any]:
        live = self.kube.find(CLUSTERS, NAMESPACE, NAME)
        assert live is not None
        status: dict[str, Any] = live.get("status") or {}
        return status

    def condition(self, kind: str) -> dict[str, Any]:
        return next((one for one in self.status().get("conditions", ()) if one["type"] == kind), {})

    def is_settled(self) -> bool:
        live = self.kube.find(CLUSTERS, NAMESPACE, NAME)
        assert live is not None
        ready = self.condition("Ready")
        return (
            ready.get("status") == "True"
            and ready.get("observedGeneration") == live["metadata"]["generation"]
            and "operation" not in self.status()
        )

    def describe(self) -> str:
        members = self.cluster.members.values() if self.cluster else ()
        return (
            f"members {[(hex(one.id), one.peer_url[:14], one.is_learner, one.name) for one in members]}, "
            f"running {[hex(one) for one in sorted(self.running_ids())]}, status {self.status()}"
        )


class FakeMembers:
    """Implements `MemberApi` for the simulated members. Checks every change before making it."""

    def __init__(self, world: World, credentials: Credentials | None = None) -> None:
        self._world = world
        self._credentials = credentials

    def accounts(
        self, endpoints: Sequence[str], credentials: Credentials | None
    ) -> AbstractAsyncContextManager[AccountsApi]:
        return self._world.open_accounts(credentials)

    def following(self, endpoints: Sequence[str]) -> AbstractAsyncContextManager[FollowingApi]:
        return self._world.follower.session(self._world, self._credentials)

    def _process(self, ordinal: int) -> Process | None:
        pod = self._world.kube.find(PODS, NAMESPACE, names.pod_name(NAME, ordinal))
        return self._world.processes.get(pod["metadata"]["uid"]) if pod is not None else None

    async def observe(self, endpoints: Mapping[int, str]) -> MemberReport:
        world = self._world
        world.elect()
        cluster = world.cluster
        statuses: dict[int, MemberStatus] = {}
        if cluster is None:
            return MemberReport(membership=None, statuses={})
        if endpoints and not await world.admits(self._credentials):
            return MemberReport(membership=None, statuses={}, problem="the members refuse the operator")
        is_reachable = False
        for ordinal in endpoints:
            process = self._process(ordinal)
            # Sometimes members don't answer. The operator must not conclude anything from that.
            if process is None or world.random.random() < world.fault_rate * 2:
                continue
            disk = world.disks.get(process.claim_uid)
            member = cluster.members.get(process.member_id)
            if disk is None or member is None:
                continue
            is_reachable = True
            statuses[ordinal] = MemberStatus(
                member_id=MemberId(process.member_id),
                cluster_id=ClusterId(cluster.id),
                leader_id=MemberId(cluster.leader) if cluster.leader is not None else None,
                term=cluster.term,
                applied_index=disk.match,
                data_bytes=world.data_bytes,
                is_learner=member.is_learner,
                # A linearizable read succeeds only if the member has all committed entries.
                is_linearizable=(
                    cluster.leader is not None and not member.is_learner and disk.match >= cluster.committed
                ),
            )
        membership = None
        if is_reachable and cluster.leader is not None:
            membership = Membership(
                cluster_id=ClusterId(cluster.id),
                members=tuple(
                    MemberView(
                        id=MemberId(one.id),
                        name=one.name,
                        peer_urls=(one.peer_url,),
                        is_learner=one.is_learner,
                    )
                    for one in cluster.members.values()
                ),
                readers=tuple(
                    MemberView(id=MemberId(one.id), name=one.name, peer_urls=(one.peer_url,), is_learner=True)
                    for one in cluster.readers.values()
                ),
            )
        return MemberReport(membership=membership, statuses=statuses)

    async def feature_level(self, endpoint: str) -> int | None:
        return None if self._world.cluster is None else self._world.cluster.feature_level

    def _agree(self, endpoints: Sequence[str], what: str) -> Cluster:
        """Commit an entry for a change, or fail as without a quorum. Return the state to change."""
        world = self._world
        world.say(f"operator: {what}")
        world._maybe_fail("member", is_after=False)
        if not endpoints or world.cluster is None or not world.commit():
            raise MemberError("no quorum")
        return world.cluster

    async def add_learner(self, endpoints: Sequence[str], peer_url: str) -> MemberId:
        world = self._world
        cluster = self._agree(endpoints, f"add learner {peer_url}")
        if any(one.peer_url == peer_url for one in cluster.members.values()):
            raise MemberError("peer URL exists")
        if any(one.is_learner for one in cluster.members.values()):
            raise MemberError("too many learner members in cluster")
        member_id = world.add_learner(peer_url)
        world._maybe_fail("member", is_after=True)
        return MemberId(member_id)

    async def add_reader(self, endpoints: Sequence[str], peer_url: str) -> MemberId:
        world = self._world
        if world.readers.refusal is not None:
            raise world.readers.refusal
        cluster = self._agree(endpoints, f"add reader {peer_url}")
        if any(one.peer_url == peer_url for one in (cluster.members | cluster.readers).values()):
            raise MemberError("peer URL exists")
        member = Member(id=next(world._ids), peer_url=peer_url, is_learner=True)
        cluster.readers[member.id] = member
        world._maybe_fail("member", is_after=True)
        return MemberId(member.id)

    async def promote(self, endpoints: Sequence[str], member_id: MemberId) -> None:
        world = self._world
        cluster = self._agree(endpoints, f"promote {member_id:x}")
        member = cluster.members.get(member_id)
        if member is None or not member.is_learner:
            raise MemberError("no learner")
        process = next((one for one in world.processes.values() if one.member_id == member_id), None)
        disk = world.disks.get(process.claim_uid) if process is not None else None
        if disk is None or cluster.committed - disk.match > 100:
            raise MemberNotReadyError("can only promote a learner member which is in sync with leader")
        disk.match = cluster.committed
        member.is_learner = False
        world._require(world.has_quorum(), f"promoting {member_id:x} breaks the quorum")
        world._maybe_fail("member", is_after=True)

    async def remove(self, endpoints: Sequence[str], member_id: MemberId) -> None:
        world = self._world
        cluster = self._agree(endpoints, f"remove {member_id:x}")
        if cluster.readers.pop(member_id, None) is not None:
            serving = (
                world.readers.disks.get(pod["metadata"]["uid"]) for pod in world.readers.serving(world)
            )
            world._require(member_id not in serving, f"reader {member_id:x} is removed while it has clients")
            world._maybe_fail("member", is_after=True)
            return
        member = cluster.members.get(member_id)
        if member is None:
            raise MemberError("member not found")
        world._require(member_id != cluster.leader, "the leader is removed")
        if not member.is_learner:
            world._require(world.has_quorum(removed=member_id), f"removing {member_id:x} breaks the quorum")
        del cluster.members[member_id]
        cluster.removed.add(member_id)
        world.elect()
        world._maybe_fail("member", is_after=True)

    async def update(self, endpoints: Sequence[str], member_id: MemberId, peer_url: str) -> None:
        world = self._world
        cluster = self._agree(endpoints, f"update member {member_id:x}: {peer_url}")
        everyone = cluster.members | cluster.readers
        if member_id not in everyone:
            raise MemberError("member not found")
        if any(one.peer_url == peer_url for one in everyone.values()):
            raise MemberError("peer URL exists")
        everyone[member_id].peer_url = peer_url
        world._maybe_fail("member", is_after=True)

    async def move_leader(self, endpoints: Sequence[str], target_id: MemberId) -> None:
        world = self._world
        cluster = self._agree(endpoints, f"move leader to {target_id:x}")
        if target_id not in world.healthy_ids() or cluster.members[target_id].is_learner:
            raise MemberError("transfer failed")
        cluster.leader = target_id
        cluster.term += 1
        world._maybe_fail("member", is_after=True)
