"""What the API server accepts and refuses in a KVUser."""

import itertools
from typing import Any

import pytest
from kvoperator.user.spec import parse_user_spec
from kvtest.operator.apiserver import ApiServer

pytestmark = pytest.mark.outside

USERS = "/apis/kvcluster.dev/v1beta1/namespaces/default/kvusers"
_serial = itertools.count()


def create(api_server: ApiServer, spec: dict[str, Any], name: str = "") -> tuple[int, Any]:
    body = {
        "apiVersion": "kvcluster.dev/v1beta1",
        "kind": "KVUser",
        "metadata": {"name": name or f"u{next(_serial)}"},
        "spec": {"clusterRef": {"name": "demo"}, **spec},
    }
    return api_server.request("POST", USERS, body)


@pytest.mark.parametrize(
    "spec",
    [
        {"permissions": [{"prefix": "/shop/", "access": "ReadWrite"}, {"prefix": "", "access": "Read"}]},
        {"login": "Certificate", "secret": {"name": "etcd", "keys": {"authority": "etcd-client-ca.crt"}}},
        {"anonymousCertificate": True},
        {"prefix": "/shop/x0"},
        {"clusterRef": {"name": "demo", "namespace": "other"}},
        {"username": "Shop@example.org", "passwordSecretRef": {"name": "mine"}},
    ],
)
def test_the_operator_can_read_what_is_accepted(api_server: ApiServer, spec: dict[str, Any]) -> None:
    code, answer = create(api_server, spec)
    assert code == 201, answer["message"]
    assert answer["status"] == {"observedGeneration": -1}
    assert parse_user_spec(answer) == parse_user_spec(
        answer | {"spec": {"clusterRef": {"name": "demo"}, **spec}}
    )


@pytest.mark.parametrize(
    ("name", "spec", "field"),
    [
        ("root", {}, "metadata.name"),
        ("a" * 64, {}, "metadata.name"),
        ("", {"username": "root"}, "spec.username"),
        ("", {"prefix": "a\0"}, "spec.prefix"),
        ("", {"username": "a:b"}, "spec.username"),
        ("", {"clusterRef": {"name": "demo", "namespace": "a/b"}}, "spec.clusterRef.namespace"),
        ("", {"permissions": [{"access": "Read"}]}, "spec.permissions[0]"),
        ("", {"permissions": [{"key": "a", "access": "All"}]}, "spec.permissions[0].access"),
        ("", {"secret": {"keys": {"password": "username"}}}, "spec.secret.keys"),
        ("", {"secret": {"keys": {"password": "ETCDCTL_USER"}}}, "spec.secret.keys"),
        ("", {"login": "Certificate", "passwordSecretRef": {"name": "a"}}, "spec.passwordSecretRef"),
        ("", {"login": "Certificate", "anonymousCertificate": True}, "spec.anonymousCertificate"),
        ("same", {"passwordSecretRef": {"name": "same"}}, "spec.passwordSecretRef.name"),
        ("same", {"certificateSecretRef": {"name": "same"}}, "spec.certificateSecretRef.name"),
    ],
)
def test_a_refusal_names_the_field(
    api_server: ApiServer, name: str, spec: dict[str, Any], field: str
) -> None:
    code, answer = create(api_server, spec, name)
    assert code == 422
    assert field in answer["message"]


@pytest.mark.parametrize(
    "change",
    [
        {"username": "a"},
        {"login": "Certificate"},
        {"secret": {"name": "c"}},
        {"clusterRef": {"namespace": "other"}},
    ],
)
def test_names_cannot_be_changed(api_server: ApiServer, change: dict[str, Any]) -> None:
    path = f"{USERS}/{create(api_server, {})[1]['metadata']['name']}"
    code, answer = api_server.request("PATCH", path, {"spec": change}, "application/merge-patch+json")
    assert code == 422
    assert "can't be changed" in answer["message"]


def test_the_cluster_can_be_changed(api_server: ApiServer) -> None:
    path = f"{USERS}/{create(api_server, {})[1]['metadata']['name']}"
    change = {"spec": {"clusterRef": {"name": "standby"}}}
    assert api_server.request("PATCH", path, change, "application/merge-patch+json")[0] == 200
