"""After a disaster, the same manifests give the same protection, in each of the ways to come back."""

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, PODS, SECRETS, USERS
from kvoperator.model import auth
from kvoperator.model.names import ANNOTATION_ADOPT_VOLUMES
from kvtest.operator.accounts import add_user, certificate_name, read_secret, set_secret, user_condition
from kvtest.operator.archiver import BACKUP
from kvtest.operator.mistakes import annotate, the_cluster
from kvtest.operator.shared_bucket import BucketWorld, shared_bucket
from kvtest.operator.specs import OPEN
from kvtest.operator.two_sites import Sites, serves
from kvtest.operator.world import NAME, NAMESPACE

ON = {"managed": True}
ENCRYPTED = BACKUP["target"] | {"encryption": {"secretName": "key"}}
KINDS = {
    "default": ({}, {"tls": ON, "auth": ON}),
    "open from 0.10.0": ({}, {}),
    "open by choice": (OPEN, OPEN),
    "login without TLS": ({"auth": ON}, {"auth": ON}),
    "secured by a patch": ({}, {"auth": ON}),
    "certificates only": ({"tls": ON}, {"tls": ON}),
    "certificates by a patch": ({}, {"tls": ON}),
    "chosen password": ({"auth": {"secretName": "mine"}}, {"tls": ON, "auth": ON | {"secretName": "mine"}}),
    "own administrator": ({"auth": {"secretName": "admin"}}, {"auth": {"secretName": "admin"}}),
}
"""What the manifest says, and what the running cluster's spec has."""


async def own_volumes(sites, manifest):
    sites.production.collector_delay = 0.7
    sites.production.kube.remove(CLUSTERS, the_cluster(sites.production))
    sites.production.apply(manifest)


async def restored_volumes(sites, manifest):
    world, cluster_id = sites.production, sites.production.status()["clusterID"]
    claims = [(claim, world.disks[claim["metadata"]["uid"]]) for claim in world.kube.all(CLAIMS, NAMESPACE)]
    secrets, data = list(world.kube.all(SECRETS, NAMESPACE)), (world.cluster, world.accounts)
    world.lose_namespace()
    world.cluster, world.accounts = data
    for claim, disk in claims:
        world.disks[world.kube.put(CLAIMS, claim)["metadata"]["uid"]] = disk
    for secret in secrets:
        world.kube.put(SECRETS, secret | {"metadata": secret["metadata"] | {"ownerReferences": []}})
    world.apply(manifest)
    await sites.turns(10)
    assert world.condition("Ready")["reason"] == "ForeignVolume", "they may be old, or a living cluster's"
    annotate(world, ANNOTATION_ADOPT_VOLUMES, cluster_id)


async def auto_restore(sites, manifest):
    sites.production.lose_namespace("mine", "admin")
    sites.production.apply(manifest)


async def bootstrap_restore(sites, manifest):
    sites.production.lose_namespace("mine", "admin")
    sites.production.apply(manifest | {"backup": BACKUP, "bootstrap": {"restore": {"archive": ENCRYPTED}}})


async def in_place(sites, _):
    world = sites.production
    world.ask_for_restore(revision=world.revision)
    await sites.until("the data is swapped", lambda: world.swaps)


def what_strangers_meet(world):
    member = world.kube.find(PODS, NAMESPACE, f"{NAME}-0")["spec"]["containers"][0]
    flags = [
        flag for flag in member["args"] if flag.startswith(("--listen-client-urls", "--client-cert-auth"))
    ]
    return flags, "CLIENT_CERT_OPTIONAL" in str(member["env"]), world.accounts.is_enabled


def is_back(world):
    has_users = all(user_condition(world).get("status") == "True" for _ in world.kube.all(USERS, NAMESPACE))
    is_backed_up = (
        world.cluster
        and world.cluster.id in world.bucket.archives
        and "protection"
        in str(list((world.bucket.folder / NAMESPACE / NAME / f"{world.cluster.id:x}").iterdir()))
    )
    return serves(world) and world.is_settled() and has_users and is_backed_up


async def running(bucket, spec):
    sites = Sites(bucket, 1)
    bucket.worlds.clear()
    world = sites.production = BucketWorld(bucket, 1, OPEN | spec)
    set_secret(world, "mine", {"username": "root", "password": "chosen"})
    set_secret(world, "admin", {"username": "admin", "password": "chosen"})
    if spec.get("auth") == {"secretName": "admin"}:
        world.change_spec({"auth": {"secretName": "admin", "managed": False}})
        for user in ("root", "admin"):
            world.accounts.change(auth.AddUser(user, "chosen"))
            world.accounts.change(auth.GrantRole(user, "root"))
        world.accounts.change(auth.EnableAuth())
    await sites.until("it runs", lambda: is_back(world))
    world.kube.update(
        CLUSTERS,
        the_cluster(world),
        lambda one: one.update(spec={"replicas": 1, "storage": {"size": "1Gi"}, **spec}),
    )
    if world.accounts.is_enabled:
        add_user(world)
    await sites.turns(8)
    return sites


@pytest.mark.costly
@pytest.mark.parametrize("way", [own_volumes, restored_volumes, auto_restore, bootstrap_restore, in_place])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.sample(4)
async def test_the_cluster_that_comes_back_is_protected_as_before(tmp_path, kind, way):
    backup = {"backup": BACKUP | {"autoRestore": True, "target": ENCRYPTED}}
    manifest, spec = (fields | backup for fields in KINDS[kind])
    with shared_bucket(tmp_path) as bucket:
        sites = await running(bucket, spec)
        world = sites.production
        before, former_id, had_certificate = (
            what_strangers_meet(world),
            world.cluster.id,
            certificate_name(world),
        )
        was = world.condition("Ready")["reason"]
        await way(sites, manifest)
        await sites.turns(2)
        await sites.until("it is back", lambda: is_back(world))
        await sites.turns(3)
    assert (what_strangers_meet(world), world.condition("Ready")["reason"]) == (before, was)
    assert bucket.origins.get(world.cluster.id, world.cluster.id) == former_id
    assert bucket.archives[world.cluster.id].is_encrypted
    if world.accounts.is_enabled:
        secret = read_secret(world, "shop")
        assert world.accounts.accepts(secret["username"], secret["password"])
        assert bool(certificate_name(world)) == bool(had_certificate)
    if way is not restored_volumes:
        assert not [
            one["message"]
            for one in world.kube.all(EVENTS, NAMESPACE)
            if one["type"] == "Warning"
            and one["reason"] in ("QuorumLost", "RestoreFailed", "ForeignVolume", "NameTaken")
        ]


@pytest.mark.parametrize(
    ("manifest", "written"),
    [({}, {"tls": ON, "auth": ON}), ({"auth": {"secretName": "admin"}}, {"tls": ON})],
    ids=str,
)
async def test_no_guess_opens_an_archive_without_a_record(tmp_path, manifest, written):
    backup = {"backup": BACKUP | {"autoRestore": True}}
    with shared_bucket(tmp_path) as bucket:
        sites = await running(bucket, backup)
        (record,) = bucket.folder.glob("*/*/*/protection/*")
        record.unlink()
        await auto_restore(sites, manifest | backup)
        await sites.until("it is restored", lambda: sites.production.cluster)
    spec = the_cluster(sites.production)["spec"]
    assert {name: spec[name] for name in ("tls", "auth")} == manifest | written


async def test_the_status_says_restoring_and_an_event_records_it(tmp_path):
    spec = {"tls": ON, "auth": ON, "backup": BACKUP | {"autoRestore": True}}
    with shared_bucket(tmp_path) as bucket:
        sites = await running(bucket, spec)
        world, reasons = sites.production, set()
        await auto_restore(sites, spec)
        await sites.until("it has a pod", lambda: list(world.kube.all(PODS, NAMESPACE)))
        while not world.cluster:
            await sites.turns(1)
            reasons.add(world.condition("Ready")["reason"])
        await sites.until("it is back", lambda: is_back(world))
    assert reasons == {"Restoring"}
    assert "Restored" in [one["reason"] for one in world.kube.all(EVENTS, NAMESPACE)]
