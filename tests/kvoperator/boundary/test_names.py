"""A name that a team writes never becomes a path in a request of the operator."""

import pytest
from kvoperator.clients.kube import SECRETS, USERS
from kvoperator.errors import KubeRefusedError
from kvtest.operator.accounts import add_user
from kvtest.operator.mistakes import settled, turns
from kvtest.operator.world import NAMESPACE

PATH = "../../other/secrets/x"
OWN = {"client": {"secretName": "own"}, "peer": {"secretName": "own"}}
SOURCE = {"endpoints": ["https://source.invalid:2379"]}
BUCKET = {"bucket": "backups"}


@pytest.mark.parametrize("name", [PATH, ".", "..", "", "a/b", "/", "%2e%2e", "x" * 254])
def test_the_url_builder_refuses_a_path(name):
    with pytest.raises(KubeRefusedError, match="not a valid name of a Secret"):
        SECRETS.path("apps", name)
    with pytest.raises(KubeRefusedError, match="not a valid name of a Namespace"):
        SECRETS.path(name or "/", "own")


@pytest.mark.parametrize(
    ("name", "segment"), [("a.b-c", "a.b-c"), ("a..b", "a..b"), ("a?b#c\\", "a%3Fb%23c%5C"), ("x" * 253,) * 2]
)
def test_any_other_name_is_one_segment(name, segment):
    assert SECRETS.path("apps", name) == f"/api/v1/namespaces/apps/secrets/{segment}"


SPECS = {
    "auth.secretName": {"auth": {"managed": True, "secretName": PATH}},
    **{
        f"tls.{part}.secretName": {"tls": OWN | {part: {"secretName": PATH}}}
        for part in ("client", "peer", "operator")
    },
    **{
        f"follow.{part}.secretName": {
            "auth": {"managed": True},
            "follow": SOURCE | {part: {"secretName": PATH}},
        }
        for part in ("tls", "auth")
    },
    **{
        f"backup.target.s3.{field}": {"backup": {"target": {"s3": BUCKET | {field: PATH}}}}
        for field in ("credentialsSecretName", "caSecretName", "proxySecretName")
    },
    "backup.target.encryption.secretName": {
        "backup": {"target": {"s3": BUCKET, "encryption": {"secretName": PATH}}}
    },
}


@pytest.mark.parametrize("field", SPECS)
async def test_a_clusters_status_names_the_field_with_a_path(field):
    world = await settled(1)
    world.change_spec(SPECS[field])
    await turns(world, 2)
    invalid = world.condition("SpecInvalid")
    assert invalid["status"] == "True"
    assert invalid["message"].startswith(f"spec.{field} is '{PATH}'; it must be the name of an object")


@pytest.mark.parametrize("field", ["passwordSecretRef", "certificateSecretRef"])
async def test_a_users_status_names_the_field_with_a_path(field):
    world = await settled(1, auth={"managed": True})
    add_user(world, "app", **{field: {"name": PATH}})
    await turns(world, 2)
    (ready,) = world.kube.find(USERS, NAMESPACE, "app")["status"]["conditions"]
    assert ready["reason"] == "SpecInvalid"
    assert ready["message"].startswith(f"spec.{field}.name is '{PATH}'")
