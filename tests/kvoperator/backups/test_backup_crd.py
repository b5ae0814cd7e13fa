"""The API server and the operator refuse the same values of `spec.backup` and of restores from an archive."""

import itertools
from typing import Any

import pytest
from kvoperator.model.spec import SpecError, parse_cluster_spec
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.archiver import BACKUP

pytestmark = pytest.mark.outside

CLUSTERS = "/apis/kvcluster.dev/v1beta1/namespaces/default/kvclusters"
MERGE = "application/merge-patch+json"
ARCHIVE = BACKUP["target"]
_serial = itertools.count()


def backup(**fields: Any) -> dict[str, Any]:
    return {"backup": {**BACKUP, **fields}}


def restore(**fields: Any) -> dict[str, Any]:
    return {"bootstrap": {"restore": fields}}


def create(server: ApiServer, spec: dict[str, Any]) -> tuple[int, Any]:
    metadata = {"name": f"backed-up-{next(_serial)}"}
    body = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVCluster", "metadata": metadata, "spec": spec}
    return server.request("POST", CLUSTERS, body)


GOOD_SCHEDULES = (
    "@daily",
    "*/15 * * * *",
    "0,30 8-18/2 1,15 JAN-jun mon-FRI",
    "59 23 29 2 7",
    "5/10  00 * * *",
)
# https://github.com/cloudnative-pg/cloudnative-pg/pull/883: six fields gave hourly instead of daily backups.
BAD_SCHEDULES = (
    *("0 0 3 * * *", "0 3 * *", "daily", "@every 2m", "60 * * * *", "0 24 * * *", "0 0 0 * *", "0 0 * 13 *"),
    *(
        "0 0 * * 8",
        "*/0 * * * *",
        "0 0 30 2 *",
        "0 0 31 apr *",
        "0 18-8 * * *",
        "0, 3 * * *",
        "0 3 * * fri-mon",
    ),
    *("TZ=UTC 0 3 * * *", "0 3 * dec-jan *", "0 3 * * sat-sun"),
)


@pytest.mark.parametrize(
    "spec",
    [
        backup(),
        backup(autoRestore=True, ignoredArchives=["c0ffee", "c0ffee/generation-2"]),
        restore(archive=ARCHIVE, allowEarlierUsers=True),
        {"backup": {"target": {"pvc": {"claimName": "disk"}}}},
        *(backup(schedule=one, proof={"schedule": one}) for one in GOOD_SCHEDULES),
        *(backup(timeZone=one) for one in ("UTC", "America/Argentina/Buenos_Aires", "Etc/GMT+5")),
        backup(target={"azure": {"account": "abc", "container": "c"}, "encryption": {"secretName": "key"}}),
        backup(resources={"requests": {"cpu": "100m"}, "limits": {"cpu": 1, "memory": "1.5Gi"}}),
        restore(archive=ARCHIVE),
        restore(archive={"gcs": {"bucket": "b"}, "folder": "a/b"}, time="2026-05-04T14:02:00.5+02:00"),
        restore(archive=ARCHIVE, revision=7, bumpRevision=1000),
    ],
    ids=str,
)
def test_accepted(api_server: ApiServer, spec: dict[str, Any]) -> None:
    code, answer = create(api_server, spec)
    assert code == 201, answer["message"]
    parse_cluster_spec(answer["spec"])


@pytest.mark.parametrize(
    ("spec", "field"),
    [
        *((backup(schedule=one), "backup.schedule") for one in BAD_SCHEDULES),
        (backup(proof={"schedule": "often"}), "backup.proof.schedule"),
        *((backup(timeZone=one), "backup.timeZone") for one in ("Europe/Berlim", "+02:00", "Local")),
        (backup(retention={"count": 0}), "backup.retention.count"),
        (backup(retention={"days": -1}), "backup.retention.days"),
        (backup(autoRestore=True, continuous=False), "backup.autoRestore"),
        (backup(autoRestore=True) | restore(archive=ARCHIVE), "backup.autoRestore"),
        (backup(ignoredArchives=["../a"]), "backup.ignoredArchives"),
        ({"backup": {}}, "backup.target"),
        (backup(target={"s3": {"bucket": "b"}, "gcs": {"bucket": "b"}}), "backup.target"),
        (backup(target={"s3": {"bucket": "b", "prefix": "../a"}}), "backup.target.s3.prefix"),
        (backup(resources={"limits": {"memory": "much"}}), "backup.resources.limits.memory"),
        (
            backup(podTemplate={"metadata": {"labels": {"kvcluster.dev/a": "b"}}}),
            "backup.podTemplate.metadata.labels",
        ),
        (restore(archive=ARCHIVE, snapshotRef={"name": "s"}), "bootstrap.restore"),
        (restore(snapshotRef={"name": "s"}, revision=7), "bootstrap.restore"),
        (restore(archive=ARCHIVE, revision=7, time="2026-05-04T14:02:00Z"), "bootstrap.restore"),
        (restore(archive=ARCHIVE, time="2026-05-04T14:02:00"), "bootstrap.restore.time"),
        (restore(archive=ARCHIVE, time="yesterday"), "bootstrap.restore.time"),
        (restore(archive=ARCHIVE, revision=0), "bootstrap.restore.revision"),
        (restore(archive={"s3": {"bucket": "b"}, "folder": "a/.."}), "bootstrap.restore.archive.folder"),
    ],
    ids=str,
)
def test_refused_with_the_name_of_the_field(api_server: ApiServer, spec: dict[str, Any], field: str) -> None:
    with pytest.raises(SpecError, match=f"spec.{field}"):
        parse_cluster_spec(spec)
    code, answer = create(api_server, spec)
    assert code == 422, answer
    assert f"spec.{field}" in answer["message"]


@pytest.mark.parametrize(
    ("reason", "founded", "code"),
    [("RestoreFailed", {}, 200), ("Restoring", {}, 422), ("RestoreFailed", {"clusterID": "c0ffee"}, 422)],
)
def test_only_a_failed_restore_can_be_corrected(
    api_server: ApiServer, reason: str, founded: dict[str, str], code: int
) -> None:
    path = f"{CLUSTERS}/{create(api_server, restore(archive=ARCHIVE, revision=9))[1]['metadata']['name']}"
    ready = {"type": "Ready", "status": "False", "reason": reason, "message": ""}
    status = {"conditions": [{**ready, "lastTransitionTime": "2026-01-01T00:00:00Z"}], **founded}
    assert api_server.request("PATCH", f"{path}/status", {"status": status}, MERGE)[0] == 200
    assert api_server.request("PATCH", path, {"spec": restore(revision=7)}, MERGE)[0] == code
