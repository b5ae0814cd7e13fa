"""A member that awaits a role keeps the operator's users out. One that awaits a login keeps strangers out."""

from dataclasses import replace
from pathlib import Path

import grpc
import pytest
from kvclient import TlsConfig
from kvclient.aio import Client
from kvnode.api.auth.login_hold import AWAITS_LOGIN_VARIABLE
from kvnode.api.auth.user_hold import AWAITED_ROLE_VARIABLE
from kvnode.pb import rpc_pb2 as pb
from kvtest.certificates import TestAuthority
from kvtest.processes import ClusterProcesses, MemberFiles
from kvtest.waiting import DEADLINE_S

_CALLS = {
    "KV/Range": pb.RangeRequest(key=b"a", serializable=True),
    "KV/Put": pb.PutRequest(key=b"a"),
    "Watch/Watch": pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")),
    "Lease/LeaseGrant": pb.LeaseGrantRequest(TTL=600),
    "Lease/LeaseKeepAlive": pb.LeaseKeepAliveRequest(ID=1),
}
_LOGIN = {"Auth/Authenticate": pb.AuthenticateRequest(name="shop", password="secret")}


def tls_of(files: MemberFiles) -> TlsConfig:
    return TlsConfig(ca_file=files.ca_file, cert_file=files.cert_file, key_file=files.key_file)


def outcomes(endpoint: str, files: MemberFiles, calls: dict = _CALLS, **metadata: str) -> set[str]:
    """Without kvclient, which would repeat the refused calls."""
    found = set()
    with grpc.secure_channel(endpoint.rpartition("/")[2], tls_of(files).credentials()) as channel:
        for method, request in calls.items():
            call = channel.stream_stream(f"/etcdserverpb.{method}")
            try:
                next(
                    call(
                        iter([request.SerializeToString()]), 60, tuple(metadata.items()), wait_for_ready=True
                    )
                )
                found.add("OK")
            except grpc.RpcError as error:
                found.add(error.code().name)
    return found


@pytest.mark.slow
async def test_the_operators_users_wait_for_the_role(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = TestAuthority(tmp_path / "tls")
    root, shop, alice = map(authority.issue, ("root", "shop", "alice"))
    # Signed tokens outlive a restart.
    flags = {"bcrypt-cost": "4", "auth-token": f"jwt,priv-key={root.key_file},sign-method=ES256,ttl=1h"}
    with ClusterProcesses(tmp_path, flags=flags, tls=root) as cluster:
        (member,), (endpoint,) = cluster.members, cluster.endpoints

        def of_shop(token: str) -> set[str]:
            by_password = outcomes(endpoint, alice, _LOGIN)
            return by_password | outcomes(endpoint, shop) | outcomes(endpoint, alice, token=token)

        async with Client([endpoint], tls=tls_of(root), timeout_s=DEADLINE_S) as client:
            for user, role in (("root", "root"), ("shop", "kvuser:shop"), ("alice", "staff")):
                await client.auth.add_role(role)
                await client.auth.grant_permission(role, "readwrite", "a")
                await client.auth.add_user(user, "secret")
                await client.auth.grant_role(user, role)
            await client.auth.enable()
            token = await client.auth.authenticate("shop", "secret")
        assert of_shop(token) == {"OK"}

        monkeypatch.setenv(AWAITED_ROLE_VARIABLE, "checked")
        member.restart()
        assert of_shop(token) == {"UNAVAILABLE"}
        assert outcomes(endpoint, alice) == {"OK"}

        async with Client([endpoint], tls=tls_of(root), timeout_s=DEADLINE_S) as client:
            await client.auth.add_role("checked")
            token = await client.auth.authenticate("shop", "secret")
        assert of_shop(token) == {"OK"}
        member.restart()
        assert of_shop(token) == {"OK"}


@pytest.mark.slow
async def test_clients_without_a_certificate_wait_for_authentication(tmp_path, monkeypatch):
    root = TestAuthority(tmp_path / "tls").issue("root")
    stranger = replace(root, cert_file=None, key_file=None)
    monkeypatch.setenv(AWAITS_LOGIN_VARIABLE, "true")
    flags = {"bcrypt-cost": "4", "client-cert-optional": "true"}
    with ClusterProcesses(tmp_path, flags=flags, tls=root) as cluster:
        (endpoint,) = cluster.endpoints
        assert outcomes(endpoint, root) == {"OK"}
        takeover = {"Auth/UserAdd": pb.AuthUserAddRequest(name="root", password="mine")}
        assert outcomes(endpoint, stranger, _CALLS | takeover) == {"UNAVAILABLE"}
        async with Client([endpoint], tls=tls_of(root), timeout_s=DEADLINE_S) as client:
            for user in ("root", "shop"):
                await client.auth.add_user(user, "secret")
            await client.auth.grant_role("root", "root")
            await client.auth.enable()
        assert outcomes(endpoint, stranger, _LOGIN) == {"OK"}
