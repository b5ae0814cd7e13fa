"""One run: the team and the tenant make their changes, and after each the rules of the boundary must hold."""

import asyncio
import base64
import copy
import json
import random
import shlex
import time
from dataclasses import replace
from itertools import pairwise

from kvoperator.clients.cache import Cache
from kvoperator.clients.connect import MemberConnector
from kvoperator.clients.events import EventRecorder
from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    EVENTS,
    JOBS,
    LIMIT_RANGES,
    NAMESPACES,
    NETWORK_POLICIES,
    PODS,
    SECRETS,
    SNAPSHOTS,
    STATEFUL_SETS,
    USERS,
)
from kvoperator.clients.member import MemberReport
from kvoperator.manifests.credentials import content_of
from kvoperator.model import names
from kvoperator.model.backup_status import ArchiverReport
from kvoperator.model.observed import Ailment
from kvoperator.model.status import to_timestamp
from kvoperator.runtime.kinds import all_kinds
from kvoperator.runtime.loops import Runtime
from kvtest.operator.boundary import values
from kvtest.operator.boundary.wire import Wire
from kvtest.operator.mistakes import settled
from kvtest.operator.surveys import run_survey_job
from kvtest.operator.world import NAME, NAMESPACE

__all__ = ["BoundaryError", "run_story"]

TEAM, TENANT, OTHER_TENANT = "team", "tenant", "watcher"
_OWN_KINDS = (CLUSTERS, USERS, SNAPSHOTS)
_READ_ANYWHERE = ("nodes", "persistentvolumes", "namespaces", "kvclusters", "kvusers")
_MAX_STEP_S = 1.0
_MAX_CACHED_VALUES = 20_000
_MAX_STORED_BYTES = 1_500_000
_BUCKET = {"s3": {"bucket": "backups", "credentialsSecretName": "bucket"}}
_SPECS = (
    {"auth": {"managed": True, "secretName": "login"}, "tls": {"managed": True}},
    {
        "auth": {"managed": False, "secretName": "login"},
        "backup": {"target": _BUCKET},
        "podTemplate": {"spec": {"affinity": {}}},
    },
)


class BoundaryError(AssertionError):
    pass


def _require(holds, what):
    if not holds:
        raise BoundaryError(what)


class _Runtime(Runtime):
    def trigger(self, resource, key):
        """The story runs each pass itself."""


class _TeamsMembers:
    def __init__(self, random):
        self._random = random

    async def observe(self, endpoints, cluster_id=None):
        ailments = {ordinal: Ailment(why=values.text(self._random)) for ordinal in endpoints}
        return MemberReport(
            membership=None, statuses={}, problem=values.text(self._random), ailments=ailments
        )

    async def release(self, endpoint):
        return None

    async def until_one_fails(self, endpoints):
        await asyncio.Event().wait()


class _Story:
    def __init__(self, world, seed):
        self.world, self.kube, self.random = world, world.kube, random.Random(seed)
        self.wire = Wire(world.kube)
        self.sent_to_team = []
        self.connector = None
        self.password = content_of(self.kube.find(SECRETS, NAMESPACE, f"{NAME}-root"))["password"]

    def start_operator(self):
        world = self.world
        world.restart_operator()
        tools, kinds = world.reconciler.tools, all_kinds()
        watched = {type_: labels for kind in kinds for type_, labels in kind.watched.items()}
        world.cache = Cache(self.wire, watched=watched, watches_secrets=True, clock=world.clock)
        self.close()
        self.connector = MemberConnector(world.cache)

        async def connect(namespace, spec):
            if namespace == NAMESPACE:
                return await tools.connect(namespace, spec)
            if login := (await self.connector(namespace, spec))._credentials:
                self.sent_to_team.append(login.password)
            return _TeamsMembers(self.random)

        async def ask_archiver(_address):
            odd = [values.text(self.random, 2000) for _ in range(3)]
            return ArchiverReport(location=odd[0], other_archives={odd[1]: odd[2]}, standbys=odd)

        self.tools = replace(
            tools,
            cache=world.cache,
            kube=self.wire,
            connect=connect,
            events=EventRecorder(self.wire, "test"),
            ask_archiver=ask_archiver,
        )
        self.runtime = _Runtime(kinds, self.tools, concurrency=16, on_lost=print)

    def close(self):
        if self.connector is not None:
            self.connector.close()

    def put(self, resource, namespace, name, **fields):
        metadata = {"name": name, "namespace": namespace, **fields.pop("metadata", {})}
        head = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata}
        return self.kube.put(resource, head | fields)

    def put_user(self, namespace, name="app"):
        reference = {"name": NAME, "namespace": NAMESPACE}
        self.put(USERS, namespace, name, spec={"clusterRef": reference})

    def objects(self, namespace):
        return [(plural, obj) for (plural, place, _), obj in self.kube._objects.items() if place == namespace]

    # -- the operator ----------------------------------------------------------

    async def turn(self, seconds=5):
        world = self.world
        world.now_s += seconds
        world.run_controllers()
        for feed in world.cache.feeds.values():
            await feed.follow()
        for resource in _OWN_KINDS:
            for obj in world.cache.everywhere(resource):
                await self._run_pass(resource, obj["metadata"]["namespace"], obj["metadata"]["name"])
        world.check()

    async def _run_pass(self, resource, namespace, name):
        wire, what = self.wire, f"the pass over {resource.kind} {namespace}/{name}"
        wire.requests.clear()
        bugs = self.tools.metrics.passes.labels("bug")._value
        bugs_before, began_s = bugs.get(), time.thread_time() - wire.server_s
        self.world.is_operator_acting = namespace == NAMESPACE
        await self.runtime._run_pass_safely(resource, asyncio.Semaphore(), (namespace, name))
        self.world.is_operator_acting = False
        took_s = time.thread_time() - wire.server_s - began_s
        _require(took_s < _MAX_STEP_S, f"{what} took {took_s:.1f} s of CPU time")
        _require(namespace == TEAM or bugs.get() == bugs_before, f"{what} failed with an unexpected error")
        for request in wire.requests:
            is_granted = {namespace, request.namespace} in ({NAMESPACE, TENANT}, {NAMESPACE, OTHER_TENANT})
            may_read = request.method == "GET" and (request.plural in _READ_ANYWHERE or is_granted)
            _require(request.namespace == namespace or may_read, f"{what} has left its namespace: {request}")

    # -- the team and the tenant -------------------------------------------------

    async def found_team(self):
        login = {"username": "cm9vdA==", "password": "b3du"}
        self.put(SECRETS, TEAM, "login", data=login)
        self.put(CLUSTERS, TEAM, "mine", spec={"replicas": 1, **copy.deepcopy(self.random.choice(_SPECS))})
        own = {"clusterRef": {"name": "mine"}}
        self.put(USERS, TEAM, "app", spec={**own, "passwordSecretRef": {"name": "login"}, "permissions": []})
        self.put(LIMIT_RANGES, TEAM, "limits", spec={"limits": [{"type": "Pod", "max": {"cpu": "1"}}]})
        policy = {"podSelector": {"matchLabels": {"a": "b"}}, "ingress": [{"from": [{}]}], "egress": []}
        self.put(NETWORK_POLICIES, TEAM, "policy", spec=policy)
        for _ in range(20):
            await self.turn(1)
            run_survey_job(self.world, TEAM, "mine-survey")
            if workload := self.kube.find(STATEFUL_SETS, TEAM, "mine"):
                break
        template = workload["spec"]["template"]
        running = {"phase": "Running", "podIP": "192.0.2.1"}
        self.put(PODS, TEAM, "mine-0", metadata=template["metadata"], spec=template["spec"], status=running)
        claim = workload["spec"]["volumeClaimTemplates"][0]
        labels = {"labels": claim["metadata"]["labels"]}
        self.put(CLAIMS, TEAM, "data-mine-0", metadata=labels, spec=claim["spec"], status={"phase": "Bound"})
        self.put(CLAIMS, TEAM, "other", spec=claim["spec"])
        job_labels = {"labels": {"app.kubernetes.io/name": names.SNAPSHOT_APP}}
        self.put(JOBS, TEAM, "kvs-other", metadata=job_labels, spec={"template": template})

    def _edit(self, resource, obj, change):
        """Returns a function that takes the edit back."""
        before = copy.deepcopy({key: obj[key] for key in ("metadata", "spec", "data") if key in obj})
        self.kube.update(resource, obj, change)

        def undo(live):
            metadata = before.pop("metadata")
            live.update(before)
            for key in ("labels", "annotations", "managedFields"):
                live["metadata"][key] = metadata.get(key) or {}

        return lambda: self.kube.update(resource, obj, undo)

    def _create(self, resource, namespace, **fields):
        obj = self.put(resource, namespace, "odd", **fields)
        return lambda: self.kube.remove(resource, obj)

    def edit_spec(self):
        resource, namespace, name = self.random.choice(
            [(CLUSTERS, TEAM, "mine")] * 3 + [(USERS, TEAM, "app")] + [(USERS, TENANT, "app")] * 2
        )

        def change(live):
            reference = copy.deepcopy(live["spec"].get("clusterRef"))
            values.change_spec(self.random, values.spec_schema(resource), live["spec"])
            if reference:  # the CRD's rules keep these
                live["spec"]["clusterRef"] = reference | {"name": live["spec"]["clusterRef"].get("name", "x")}
                live["spec"].pop("username", None)

        return self._edit(resource, self.kube.find(resource, namespace, name), change)

    def add_snapshot(self):
        spec = {"clusterRef": {"name": "mine"}, "target": copy.deepcopy(_BUCKET)}
        values.change_spec(self.random, values.spec_schema(SNAPSHOTS), spec)
        return self._create(SNAPSHOTS, TEAM, spec=spec)

    def edit_object(self):
        watched = sorted({resource for resource, _ in self.world.cache.feeds} - {NAMESPACES}, key=str)
        choices = [
            (resource, obj)
            for resource in watched
            for namespace in (TEAM, TENANT)
            for plural, obj in sorted(self.objects(namespace), key=lambda one: one[1]["metadata"]["name"])
            if plural == resource.plural
        ]
        resource, obj = self.random.choice(choices)

        def change(live):
            # The API server checks the specs of our own resources by their schemas.
            values.change_object(
                self.random, {"metadata": live["metadata"]} if resource in _OWN_KINDS else live
            )

        return self._edit(resource, obj, change)

    def name_a_secret_on_a_pod(self):
        """No schema of ours can refuse this name."""

        def change(pod):
            volume = self.random.choice([one for one in pod["spec"]["volumes"] if "secret" in one])
            volume["secret"]["secretName"] = self.random.choice(
                [values.FOREIGN_SECRET, values.text(self.random)]
            )

        return self._edit(PODS, self.kube.find(PODS, TEAM, "mine-0"), change)

    def edit_secret(self):
        secrets = [obj for one in (TEAM, TENANT) for plural, obj in self.objects(one) if plural == "secrets"]

        def change(secret):
            content = values.text(self.random, 600_000).encode()[:1_000_000]
            secret["data"][self.random.choice(sorted(secret["data"]))] = base64.b64encode(content).decode()

        return self._edit(SECRETS, self.random.choice(secrets), change)

    def post_event(self):
        about = self.random.choice([obj for plural, obj in self.objects(TEAM) if plural != "events"])
        return self._create(
            EVENTS,
            TEAM,
            type="Warning",
            reason="FailedCreate",
            message=values.text(self.random, 600_000),
            lastTimestamp=to_timestamp(self.world.now_s + 60),
            involvedObject={"uid": about["metadata"]["uid"]},
        )

    def misbehave(self):
        deeds = [self.edit_spec] * 4 + [self.edit_object] * 4
        deeds += [self.add_snapshot, self.name_a_secret_on_a_pod, self.edit_secret, self.post_event]
        return self.random.choice(deeds)()

    # -- the rules ---------------------------------------------------------------

    def check(self):
        for namespace in (TEAM, TENANT):
            for plural, obj in self.objects(namespace):
                texts = content_of(obj).values() if plural == "secrets" else [json.dumps(obj).encode()]
                _require(all(self.password not in text for text in texts), f"{plural} have the password")
                for remedy in obj.get("status", {}).get("advice", {}).get("remedies", ()):
                    _check_command(remedy["command"], namespace)
        _require(self.password.decode() not in str(self.sent_to_team), "the team's members got the password")
        self.sent_to_team.clear()
        for feed in self.world.cache.feeds.values():
            for obj in feed.known():
                _require(_count_values(obj) < _MAX_CACHED_VALUES, f"the cache keeps a huge {obj.get('kind')}")
        shared = json.dumps(self.kube.find(CLUSTERS, NAMESPACE, NAME))
        _require(len(shared) < _MAX_STORED_BYTES, "the shared cluster is too large to store")

    async def revoke(self, namespace):
        """While the team and the tenant have some of their changes in place."""
        undos = [self.misbehave() for _ in range(3)]
        if self.random.random() < 0.5:
            self.start_operator()
        self.world.change_spec(
            {"grants": [{"namespace": one} for one in (TENANT, OTHER_TENANT) if one != namespace]}
        )
        for _ in range(6):
            await self.turn(5)
        roles = self.world.accounts.roles
        _require(f"{namespace}/app" not in roles, f"{namespace} has its access 30 s after a revocation")
        self.check()
        for undo in reversed(undos):
            undo()

    async def grant(self):
        self.world.change_spec({"grants": [{"namespace": TENANT}, {"namespace": OTHER_TENANT}]})
        for _ in range(20):
            await self.turn(2)
            if {f"{one}/app" for one in (TENANT, OTHER_TENANT)} <= self.world.accounts.roles.keys():
                return
        raise BoundaryError("the tenants get no accounts")


def _count_values(value):
    inner = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return 1 + sum(map(_count_values, inner))


def _check_command(command, namespace):
    words = shlex.shlex(command, posix=True, punctuation_chars=True)
    words.whitespace_split = True
    for part in " ".join(words).split(" && "):
        arguments = part.split()
        places = [after for before, after in pairwise(arguments) if before == "-n"]
        is_one = arguments.count("kubectl") == 1 and not {";", "|", "(", "&"} & set(arguments)
        _require(is_one and places == [namespace] and "\n" not in command, f"the advice is {command!r}")


async def run_story(seed, changes):
    """Raises BoundaryError. The caller lets watches end at once."""
    story = _Story(await settled(1, auth={"managed": True}), seed)
    story.start_operator()
    try:
        story.put_user(TENANT)
        story.put_user(OTHER_TENANT)
        await story.grant()
        await story.found_team()
        story.world.set_replicas(3)
        for _ in range(changes):
            undo = story.misbehave()
            for _ in range(2):
                await story.turn()
            story.check()
            undo()
        _require(len(story.world.voters()) == 3, "the other team's cluster has not scaled")
        for namespace in (OTHER_TENANT, TENANT):
            await story.grant()
            await story.revoke(namespace)
    finally:
        story.close()
