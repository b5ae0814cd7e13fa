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


def allowed(*prefixes: str, access: str = "ReadWrite") -> dict[str, Any]:
    return {"permissions": [{"prefix": prefix, "access": access} for prefix in prefixes]}


TENANT = {"clusterRef": {"name": "demo", "namespace": "databases"}}


@pytest.mark.parametrize(
    ("before", "change", "is_accepted"),
    [
        (allowed("/a/"), allowed("/b/", "/a/"), False),
        (allowed("/a/", "/b/"), allowed("/b/"), False),
        ({"prefix": "/b/", **allowed("/a/", "/b/")}, {"prefix": None}, False),
        (TENANT, allowed("/team/a/"), False),
        (TENANT | allowed("/team/a/"), {"permissions": None}, False),
        (allowed("/a/"), {"prefix": "/a/", **allowed("/b/", "/a/")}, True),
        (allowed("/a/"), allowed("/a/", "/b/", access="Read"), True),
        (
            allowed("/a/"),
            {"permissions": [{"key": "k", "access": "Read"}, *allowed("/a/")["permissions"]]},
            True,
        ),
        (allowed("/a/"), allowed(), True),
        (TENANT, allowed(), True),
        (TENANT, {"passwordGracePeriodSeconds": 1}, True),
        ({"prefix": "/a/", **allowed("/a/")}, {"prefix": None}, True),
        ({}, allowed("/a/"), True),
    ],
)
def test_an_edit_moves_a_prefix_only_by_naming_it(
    api_server: ApiServer, before: dict[str, Any], change: dict[str, Any], is_accepted: bool
) -> None:
    path = f"{USERS}/{create(api_server, before)[1]['metadata']['name']}"
    code, answer = api_server.request("PATCH", path, {"spec": change}, "application/merge-patch+json")
    assert (code, "set spec.prefix" in answer.get("message", "")) == (
        (200, False) if is_accepted else (422, True)
    )
