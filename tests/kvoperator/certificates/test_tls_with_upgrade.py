"""One edit changes TLS and the version. The upgrade's checks come first, and meet the old TLS settings."""

import json

import pytest
from kvoperator.clients.kube import JOBS, PODS, SNAPSHOTS
from kvoperator.model.backup import MORE_AUTHORITIES
from kvoperator.model.upgrade import Release
from kvoperator.snapshot.kind import KIND
from kvtest.operator.mistakes import settled, turns
from kvtest.operator.tls import content, own_secrets, served, trusts
from kvtest.operator.world import NAMESPACE, FakeMembers

MANAGED = {"managed": True, "overlapSeconds": 5}
UPGRADE = {"snapshotTarget": {"pvc": {"claimName": "backups"}}}


def secret_of(pod, volume):
    return next(each["secret"]["secretName"] for each in pod["spec"]["volumes"] if each.get("name") == volume)


def can_connect(world, agent):
    member = world.kube.find(PODS, NAMESPACE, "demo-0")
    flags = dict(arg.partition("=")[::2] for arg in agent["spec"]["containers"][0]["args"])
    scheme = flags["--endpoint"].partition(":")[0]
    if scheme not in served(member, "client") or (scheme == "https") != ("--tls-dir" in flags):
        return False
    return scheme == "http" or trusts(
        content(world, secret_of(member, "client-tls"))["ca.crt"],
        content(world, secret_of(agent, "operator-tls"))["tls.crt"],
    )


def run_job(world, job):
    template, works = job["spec"]["template"], can_connect(world, job["spec"]["template"])
    result = {"bytes": 1, "sha256": "0" * 64, "revision": 1, "clusterID": f"{world.cluster.id:x}"}
    ended = {"exitCode": int(not works), "message": json.dumps(result if works else {"error": "no answer"})}
    owners = [{"uid": job["metadata"]["uid"]}]
    metadata = {**template["metadata"], "name": "agent", "namespace": NAMESPACE, "ownerReferences": owners}
    status = {"containerStatuses": [{"name": "snapshot", "state": {"terminated": ended}}]}
    conditions = [{"type": "Complete" if works else "Failed", "status": "True"}]
    world.kube.update(JOBS, job, lambda live: live.update(status={"conditions": conditions}))
    return world.kube.put(PODS, {**template, "kind": "Pod", "metadata": metadata, "status": status})


@pytest.mark.parametrize("change", ["on", "off", "other authorities"])
async def test_the_snapshot_reaches_the_members(change):
    world = await settled(1, upgrade=UPGRADE, tls=None if change == "on" else MANAGED)
    tls = {"on": MANAGED, "off": None, "other authorities": own_secrets(world, "own")}[change]
    world.change_spec({"version": "2", "tls": tls})
    await turns(world, 15)
    (snapshot,) = world.kube.all(SNAPSHOTS, NAMESPACE)
    snapshots = KIND.make_reconciler(world.reconciler.tools)
    await snapshots.run_pass(NAMESPACE, snapshot["metadata"]["name"])
    (job,) = world.kube.all(JOBS, NAMESPACE)
    agent = run_job(world, job)
    await world.fill_cache()
    await snapshots.run_pass(NAMESPACE, snapshot["metadata"]["name"])
    world.kube.remove(PODS, agent)
    await turns(world, 2)
    assert world.condition("Upgraded")["reason"] == "Upgrading"
    assert (MORE_AUTHORITIES in str(job)) == (change == "other authorities")
    await world.settle()
    assert world.status()["version"] == "2"
    assert served(world.kube.find(PODS, NAMESPACE, "demo-0"), "client") == {"https" if tls else "http"}


async def test_the_check_before_a_downgrade_reaches_the_members(monkeypatch):
    async def release(_members, endpoint):
        schemes = served(world.kube.find(PODS, NAMESPACE, "demo-0"), "client")
        return Release("0.11.0", 2) if endpoint.partition(":")[0] in schemes else None

    world = await settled(1, version="0.11.0")
    monkeypatch.setattr(FakeMembers, "release", release)
    world.change_spec({"version": "0.10.0", "tls": MANAGED})
    await world.settle(100)
    assert world.status()["version"] == "0.10.0"
