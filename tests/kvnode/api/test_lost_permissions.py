"""A stream that delivers data ends when its user loses the permission, and only then."""

from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from kvnode.api.auth.stream_permissions import StreamPermissions
from kvnode.api.gate import Gate
from kvnode.apply.commands import CommandKind, encode_as_user, encode_command
from kvnode.auth.caller import MEMBER
from kvnode.auth.errors import InvalidTokenError, PasswordChangedError, PermissionDeniedError
from kvnode.auth.records import User
from kvnode.pb import rpc_pb2 as pb
from kvnode.pb.election_pb2 import LeaderRequest, LeaderResponse
from kvnode.raft.types import EntryKind
from kvtest.members.local_member import LocalMember, local_config
from kvtest.members.secured_member import LEASE_OF_R, SecuredMember, jwt_config, secured
from kvtest.members.served_member import WatchStream
from kvtest.waiting import until

DENIED = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
LOSSES = {
    "UserDelete": pb.AuthUserDeleteRequest(name="reader"),
    "UserRevokeRole": pb.AuthUserRevokeRoleRequest(name="reader", role="reader"),
    "RoleDelete": pb.AuthRoleDeleteRequest(role="reader"),
    "RoleRevokePermission": pb.AuthRoleRevokePermissionRequest(role="reader", key=b"r", range_end=b"s"),
    "RoleGrantPermission": pb.AuthRoleGrantPermissionRequest(
        name="reader", perm={"key": b"r", "range_end": b"s", "permType": "WRITE"}
    ),
}


@pytest.fixture(params=["simple", "jwt"])
async def member(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[SecuredMember]:
    async with secured(auth_token=jwt_config(tmp_path) if request.param == "jwt" else None) as each:
        yield each


async def as_root(member: SecuredMember, method: str, request: Any) -> None:
    """Log in each time, because a signed token is good only until the next change."""
    await member.client.kv(method, request, (("token", await member.login("root")),))


async def put(member: SecuredMember, key: bytes, value: bytes = b"") -> None:
    await as_root(member, "KV/Put", pb.PutRequest(key=key, value=value))


async def watch(member: SecuredMember, user: str = "reader") -> WatchStream:
    stream = WatchStream(member.client, await member.as_user(user))
    assert not (await stream.create(b"r/1")).canceled
    return stream


async def observe(member: SecuredMember) -> Any:
    path, metadata = "/v3electionpb.Election/Observe", await member.as_user("reader")
    observer = member.client.server_stream(path, LeaderRequest(name=b"r"), metadata)
    assert LeaderResponse.FromString(await observer.read()).kv.key == b"r/1"
    return observer


@pytest.mark.parametrize("method", LOSSES)
async def test_watches_and_observers_end(member: SecuredMember, method: str) -> None:
    stream, other, observer = await watch(member), await watch(member, "both"), await observe(member)
    await as_root(member, f"Auth/{method}", LOSSES[method])
    await put(member, b"r/1", b"secret")
    ended = await stream.next()
    assert (ended.watch_id, ended.canceled, ended.cancel_reason) == (0, True, DENIED)
    assert await stream.is_silent()
    assert (await other.next()).events
    with pytest.raises(grpc.aio.AioRpcError, match="permission denied"):
        await observer.read()


async def test_other_changes_and_expired_tokens_end_nothing(member: SecuredMember) -> None:
    stream, observer = await watch(member), await observe(member)
    member.member.elapsed_s = 10_000
    await as_root(member, "Auth/UserDelete", pb.AuthUserDeleteRequest(name="both"))
    await as_root(
        member, "Auth/UserChangePassword", pb.AuthUserChangePasswordRequest(name="writer", password="new")
    )
    await as_root(member, "KV/DeleteRange", pb.DeleteRangeRequest(key=b"r/1"))
    assert (await stream.next()).events
    assert LeaderResponse.FromString(await observer.read()).kv.key == b"r/leased"


async def test_a_new_password_ends_watches_and_observers(member: SecuredMember) -> None:
    stream, observer = await watch(member), await observe(member)
    change = pb.AuthUserChangePasswordRequest(name="reader")
    for kind, request in (
        (CommandKind.USER_CHANGE_PASSWORD, change),
        (CommandKind.PUT, pb.PutRequest(key=b"r/1")),
    ):
        member.member.propose(kind, request.SerializeToString(), lambda _: None, MEMBER)
    for read in stream.next, observer.read:
        with pytest.raises(grpc.aio.AioRpcError, match="password has changed") as caught:
            await read()
        assert caught.value.code() == grpc.StatusCode.UNAVAILABLE


async def test_a_new_password_counts_before_the_last_step_of_its_batch(member: SecuredMember) -> None:
    applier, gate = member.member.applier, Gate(member.member)
    call = SimpleNamespace(metadata=dict(await member.as_user("root")))
    of_snapshot = StreamPermissions(gate, call)
    of_snapshot.check_root()
    applier.auth.change_password("root", b"new", applier.engine.batch())
    with pytest.raises(PasswordChangedError):
        of_snapshot.check_root()
    with pytest.raises(InvalidTokenError):
        gate.caller(call)


async def test_only_the_watches_without_permission_end(member: SecuredMember) -> None:
    extra = pb.AuthRoleGrantPermissionRequest(name="reader", perm={"key": b"other"})
    await as_root(member, "Auth/RoleGrantPermission", extra)
    stream = await watch(member)
    await stream.create(b"other")
    await as_root(member, "Auth/RoleRevokePermission", LOSSES["RoleRevokePermission"])
    await put(member, b"other")
    assert (await stream.next()).canceled
    assert (await stream.next()).events[0].kv.key == b"other"


async def test_turning_auth_on_ends_anonymous_watches(member: SecuredMember) -> None:
    known = await watch(member)
    await as_root(member, "Auth/AuthDisable", pb.AuthDisableRequest())
    anonymous = WatchStream(member.client)
    await anonymous.create(b"r/1")
    await member.client.kv("Auth/AuthEnable", pb.AuthEnableRequest())
    await put(member, b"r/1")
    with pytest.raises(grpc.aio.AioRpcError, match="log in") as caught:
        await anonymous.next()
    assert caught.value.code() == grpc.StatusCode.UNAVAILABLE  # so a client with a password resumes
    assert (await WatchStream(member.client).create(b"r/1")).cancel_reason.endswith("user name is empty")
    assert (await known.next()).events


async def test_a_new_user_of_the_same_name_does_not_inherit_a_watch(member: SecuredMember) -> None:
    stream = await watch(member)
    commands = {
        CommandKind.USER_DELETE: LOSSES["UserDelete"],
        CommandKind.USER_ADD: pb.AuthUserAddRequest(name="reader", options={"no_password": True}),
        CommandKind.USER_GRANT_ROLE: pb.AuthUserGrantRoleRequest(user="reader", role="reader"),
        CommandKind.PUT: pb.PutRequest(key=b"r/1"),
    }
    entry = b"".join(
        encode_command(CommandKind.AS_USER, 1, encode_as_user(MEMBER, kind, request.SerializeToString()))
        for kind, request in commands.items()
    )
    member.member.apply(EntryKind.NORMAL, entry)
    assert member.member.applier.auth.user("reader").roles
    assert (await stream.next()).cancel_reason == DENIED


async def test_the_user_of_a_certificate_loses_the_permission() -> None:
    file = Path("/nonexistent")
    config = local_config(cert_file=file, key_file=file, trusted_ca_file=file, client_cert_auth=True)
    local = LocalMember(config)
    reader = StreamPermissions(Gate(local), SimpleNamespace(common_name="ann", metadata={}))
    reader.admit(b"r", b"")
    auth, batch = local.applier.auth, local.applier.engine.batch()
    auth.add_user(User("ann", b"hash"), batch)
    auth.grant_role("ann", "root", batch)
    auth.is_enabled = True
    assert reader.refusal(b"r", b"") is None
    auth.change_password("ann", b"new", batch)
    assert reader.refusal(b"r", b"") is None
    auth.revoke_role("ann", "root", batch)
    assert isinstance(reader.refusal(b"r", b""), PermissionDeniedError)


@pytest.mark.parametrize("ending", ["cancelled", "finished", "refused"])
async def test_a_stream_of_renewals_keeps_its_token_in_use_until_it_ends(
    member: SecuredMember, ending: str
) -> None:
    metadata, in_use = await member.as_user("both"), member.member.state.stream_tokens
    stream = member.client.stream("/etcdserverpb.Lease/LeaseKeepAlive", metadata)
    renewal = pb.LeaseKeepAliveRequest(ID=LEASE_OF_R).SerializeToString()
    await stream.write(renewal)
    assert pb.LeaseKeepAliveResponse.FromString(await stream.read()).TTL
    assert list(in_use.values()) == [metadata[0][1]]
    if ending == "cancelled":
        stream.cancel()
    elif ending == "finished":
        await stream.done_writing()
    else:
        await as_root(member, "Auth/RoleDelete", pb.AuthRoleDeleteRequest(role="both"))
        await stream.write(renewal)
        with pytest.raises(grpc.aio.AioRpcError, match=r"permission denied|auth store is old"):
            await stream.read()
    await until(lambda: not in_use)
