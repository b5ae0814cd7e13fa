"""In a member's pod, the mounted login is root's, and goes only to the member's own cluster."""

import pytest
from kvclient._base import secret
from kvtools.ctl.session import Session


@pytest.fixture
def user_for(tmp_path, monkeypatch):
    (tmp_path / "username").write_text("root")
    (tmp_path / "password").write_text("s3cret")
    monkeypatch.setattr(secret, "DEFAULT_FOLDER", str(tmp_path))
    monkeypatch.setenv("ETCD_PEER_DOMAIN", "demo-peers.shop.svc")

    def user(*endpoints):
        session = Session(endpoints=endpoints)
        session.client()  # It connects at the first call.
        return session.user

    return user


@pytest.mark.parametrize(
    "endpoint",
    [
        "127.0.0.1:2379",
        "demo:2379",
        "http://demo.shop.svc:2379",
        "demo-1.demo-peers.shop.svc.cluster.local:2379",
    ],
)
def test_its_own_cluster_gets_the_login(user_for, endpoint):
    assert user_for() == user_for(endpoint) == "root"


@pytest.mark.parametrize(
    "endpoint",
    [
        "other:2379",
        "demo.staging.svc:2379",
        "demo.shop.svc.example.com:2379",
        "192.0.2.1:2379",
        "other:1#.demo-peers:2379",
    ],
)
def test_no_other_endpoint_does(user_for, endpoint):
    assert user_for(endpoint) is user_for("demo:2379", endpoint) is None


def test_an_applications_folder_still_serves_any_endpoint(user_for, monkeypatch):
    monkeypatch.delenv("ETCD_PEER_DOMAIN")
    assert user_for("other:2379") == "root"
