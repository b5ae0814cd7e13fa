"""Saves a simulated cluster as a release's operator has left it, and loads it under today's operator."""

import json
from dataclasses import asdict
from pathlib import Path

from kvoperator.clients.kube import CLAIMS, EVENTS, PODS, resource_of
from kvoperator.model.quotas import QuotaRule
from kvtest.documents import ROOT
from kvtest.operator.world import NAMESPACE, Cluster, Disk, Member, Process, World

__all__ = ["FOLDER", "load", "objects_of", "save"]

FOLDER = ROOT / "tests/kvoperator/released"


def save(world: World, path: Path) -> None:
    """Write the Kubernetes objects and what the members know. Never write a released file again."""
    cluster, accounts = world.cluster, world.accounts
    assert cluster is not None
    known = {
        "now": world.now_s,
        "id": cluster.id,
        "members": [asdict(member) for member in cluster.members.values()],
        "readers": [asdict(member) for member in cluster.readers.values()],
        "readerDisks": world.readers.disks,
        "snapshots": world.archiver.snapshots_ms,
        "hasAuth": accounts.is_enabled,
        "passwords": accounts.passwords,
        "roles": {user: sorted(roles) for user, roles in accounts.roles.items()},
        "permissions": {
            role: [[key.decode(), end.decode(), access] for (key, end), access in granted.items()]
            for role, granted in accounts.permissions.items()
        },
        "quotas": [asdict(rule) for rule in accounts.quotas.values()],
    }
    objects = (obj for (plural, _, _), obj in sorted(world.kube._objects.items()) if plural != EVENTS.plural)
    path.write_text("".join(f"{json.dumps(line)}\n" for line in (known, *objects)))


def _lines(name: str) -> list[dict]:
    return [json.loads(line) for line in (FOLDER / f"{name}.jsonl").read_text().splitlines()]


def objects_of(name: str) -> list[dict]:
    return _lines(name)[1:]


def load(name: str) -> World:
    """The saved cluster, with its members running."""
    known, *objects = _lines(name)
    world = World(0, spec={})
    world.now_s = known["now"]
    world.kube.load((resource_of(obj), obj) for obj in objects)
    world._ids = iter(range(0x2000, 0x100000))  # the saved members have the first IDs
    members, readers = ({one["id"]: Member(**one) for one in known[key]} for key in ("members", "readers"))
    world.cluster = Cluster(id=known["id"], members=members, readers=readers)
    for member in members.values():
        pod = world.kube.find(PODS, NAMESPACE, member.name)
        claim = world.kube.find(CLAIMS, NAMESPACE, f"data-{member.name}")
        assert pod is not None
        assert claim is not None
        claim_uid = claim["metadata"]["uid"]
        world.disks[claim_uid] = Disk(member_id=member.id, match=1)
        world.processes[pod["metadata"]["uid"]] = Process(member_id=member.id, claim_uid=claim_uid)
    world.readers.disks = known["readerDisks"]
    world.archiver.snapshots_ms = known["snapshots"]
    accounts = world.accounts
    accounts.is_enabled, accounts.passwords = known["hasAuth"], known["passwords"]
    accounts.roles = {user: set(roles) for user, roles in known["roles"].items()}
    accounts.permissions = {
        role: {(key.encode(), end.encode()): access for key, end, access in granted}
        for role, granted in known["permissions"].items()
    }
    accounts.quotas = {rule["prefix"]: QuotaRule(**rule) for rule in known["quotas"]}
    return world
