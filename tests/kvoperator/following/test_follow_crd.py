"""The API server and the operator refuse the same values of `spec.follow`."""

import itertools
from typing import Any

import pytest
from kvoperator.model.spec import SpecError, parse_cluster_spec
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.follower import FOLLOW

pytestmark = pytest.mark.outside

CLUSTERS = "/apis/kvcluster.dev/v1beta1/namespaces/default/kvclusters"
MERGE = "application/merge-patch+json"
SECRET = {"secretName": "theirs"}
_serial = itertools.count()


def follow(*endpoints: str, **fields: Any) -> dict[str, Any]:
    return {"follow": {"endpoints": list(endpoints) or FOLLOW["endpoints"], **fields}}


def create(server: ApiServer, spec: dict[str, Any]) -> tuple[int, Any]:
    metadata = {"name": f"following-{next(_serial)}"}
    body = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVCluster", "metadata": metadata, "spec": spec}
    return server.request("POST", CLUSTERS, body)


@pytest.mark.parametrize(
    "spec",
    [
        follow("http://10.0.0.1:2379/", "http://[fd00::1]:65535", passOn=False, maxPauseSeconds=30),
        {**follow("https://etcd:2379", tls=SECRET, auth=SECRET), "auth": {"managed": True}},
        {**follow(auth=SECRET), "auth": SECRET},
        # A backup of a promoted cluster must stay restorable.
        follow(promote="Force", skipHashCheck=True, resources={"limits": {"cpu": 2}}),
    ],
    ids=str,
)
def test_accepted(api_server: ApiServer, spec: dict[str, Any]) -> None:
    code, answer = create(api_server, spec)
    assert code == 201, answer["message"]
    parse_cluster_spec(answer["spec"])


BAD_URLS = ("etcd:2379", "http://etcd", "http://etcd:65536", "http://a:1,http://b:1", "http://u:p@etcd:2379")


@pytest.mark.parametrize(
    ("spec", "text"),
    [
        *((follow(one), "spec.follow.endpoints") for one in (*BAD_URLS, "http://$(HOME):1", "unix:///a")),
        ({"follow": {"endpoints": []}}, "spec.follow.endpoints"),
        (follow("http://a:1", "https://b:1"), "all http or all https"),
        (follow(tls=SECRET), "https"),
        (follow("https://a:1", tls={}), "spec.follow.tls.secretName"),
        (follow(auth=SECRET), "follow.auth"),
        ({**follow(auth=SECRET), "auth": {"managed": False}}, "follow.auth"),
        (follow(promote="Now"), "spec.follow.promote"),
        (follow(maxPauseSeconds=0), "spec.follow.maxPauseSeconds"),
        (follow(resources={"limits": {"memory": "much"}}), "spec.follow.resources.limits.memory"),
        ({**follow(), "bootstrap": {"restore": {"snapshotRef": {"name": "s"}}}}, "begins empty"),
    ],
    ids=str,
)
def test_refused(api_server: ApiServer, spec: dict[str, Any], text: str) -> None:
    with pytest.raises(SpecError, match=text):
        parse_cluster_spec(spec)
    code, answer = create(api_server, spec)
    assert (code, text in answer["message"]) == (422, True), answer


def test_follow_cannot_be_added_later(api_server: ApiServer) -> None:
    path = f"{CLUSTERS}/{create(api_server, {})[1]['metadata']['name']}"
    code, answer = api_server.request("PATCH", path, {"spec": follow()}, MERGE)
    assert (code, "only a new, empty cluster" in answer["message"]) == (422, True)


@pytest.mark.parametrize(
    ("phase", "reason", "code"),
    [("Following", "Following", 422), ("Stopped", "NotEmpty", 200), ("Promoted", "Promoted", 200)],
)
def test_follow_can_be_removed_once_nothing_depends_on_it(
    api_server: ApiServer, phase: str, reason: str, code: int
) -> None:
    path = f"{CLUSTERS}/{create(api_server, follow())[1]['metadata']['name']}"
    shown = {"type": "Following", "status": "False", "reason": reason, "message": ""}
    conditions = [{**shown, "lastTransitionTime": "2026-01-01T00:00:00Z"}]
    status = {"follow": {"phase": phase}, "conditions": conditions}
    assert api_server.request("PATCH", f"{path}/status", {"status": status}, MERGE)[0] == 200
    assert api_server.request("PATCH", path, {"spec": {"follow": None}}, MERGE)[0] == code
    assert api_server.request("PATCH", path, {"spec": follow()}, MERGE)[0] == 200
