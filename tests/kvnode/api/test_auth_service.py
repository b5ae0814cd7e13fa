"""The Auth service over gRPC: logins, users, roles and the errors that clients get."""

import asyncio
import os
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import pytest
from kvnode.api.auth.passwords import Passwords
from kvnode.api.gate import Gate
from kvnode.api.load.flow import Flow
from kvnode.apply.auth_commands import TokenAssigned
from kvnode.apply.commands import CommandKind
from kvnode.auth.caller import MEMBER, Caller
from kvnode.auth.errors import InvalidTokenError, UserEmptyError
from kvnode.pb import auth_pb2 as auth
from kvnode.pb import rpc_pb2 as pb
from kvnode.server.errors import StoppedError
from kvtest.members.local_member import LocalMember, local_config
from kvtest.members.secured_member import SecuredMember, jwt_config, secured
from kvtest.members.served_member import ServedMember, WatchStream, serve
from kvtest.members.shifted import up
from kvtest.waiting import DEADLINE_S, until

INVALID_ARGUMENT = grpc.StatusCode.INVALID_ARGUMENT
PRECONDITION = grpc.StatusCode.FAILED_PRECONDITION
FAILED = (INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password")
INVALID_TOKEN = (grpc.StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
OLD = (INVALID_ARGUMENT, "etcdserver: revision of auth store is old")

FLOW = Flow(b"host a", "")
GET = pb.RangeRequest(key=b"r/1")


@pytest.fixture
async def member() -> AsyncIterator[SecuredMember]:
    async with secured() as secured_member:
        yield secured_member


def credentials(user: str, password: str) -> pb.AuthenticateRequest:
    return pb.AuthenticateRequest(name=user, password=password)


# Before auth is on.


async def test_auth_status_shows_whether_auth_is_on_and_its_revision(served: ServedMember) -> None:
    status = await served.client.kv("Auth/AuthStatus", pb.AuthStatusRequest())
    assert (status.enabled, status.authRevision, status.header.revision) == (False, 1, 1)
    await served.client.kv("Auth/RoleAdd", pb.AuthRoleAddRequest(name="r"))
    status = await served.client.kv("Auth/AuthStatus", pb.AuthStatusRequest())
    assert (status.enabled, status.authRevision, status.header.revision) == (False, 2, 1)


async def test_logins_fail_while_auth_is_off(served: ServedMember) -> None:
    assert await served.client.refused("Auth/Authenticate", credentials("root", "pw")) == (
        PRECONDITION,
        "etcdserver: authentication is not enabled",
    )


async def test_auth_is_not_enabled_without_root(served: ServedMember) -> None:
    client = served.client
    enable = pb.AuthEnableRequest()
    assert await client.refused("Auth/AuthEnable", enable) == (
        PRECONDITION,
        "etcdserver: root user does not exist",
    )
    await client.kv("Auth/UserAdd", pb.AuthUserAddRequest(name="root", password="pw"))
    assert await client.refused("Auth/AuthEnable", enable) == (
        PRECONDITION,
        "etcdserver: root user does not have root role",
    )


async def test_a_request_that_is_too_large_is_refused(served: ServedMember) -> None:
    request = pb.AuthUserAddRequest(name="n" * 1_600_000)
    refusal = await served.client.refused("Auth/UserAdd", request)
    assert refusal == (INVALID_ARGUMENT, "etcdserver: request is too large")


@pytest.mark.parametrize("method", ["UserAdd", "UserChangePassword", "Authenticate", "RoleGrantPermission"])
async def test_invalid_bytes_are_refused(served: ServedMember, method: str) -> None:
    code, message = await served.client.refused(f"Auth/{method}", b"\xff\xff\xff")
    assert code == grpc.StatusCode.INTERNAL
    assert message.startswith("grpc: error unmarshalling request")


async def test_a_name_with_invalid_utf_8_is_refused(served: ServedMember) -> None:
    code, _ = await served.client.refused("Auth/UserAdd", b"\x0a\x02\xff\xfe")
    assert code == grpc.StatusCode.INTERNAL


async def test_users_and_roles_are_listed_in_order_and_shown(member: SecuredMember) -> None:
    users = await member.administer("UserList", pb.AuthUserListRequest())
    roles = await member.administer("RoleList", pb.AuthRoleListRequest())
    assert list(users.users) == ["both", "nothing", "reader", "root", "writer"]
    assert list(roles.roles) == ["both", "reader", "root", "writer"]
    await member.administer("UserGrantRole", pb.AuthUserGrantRoleRequest(user="both", role="reader"))
    user = await member.administer("UserGet", pb.AuthUserGetRequest(name="both"))
    assert list(user.roles) == ["both", "reader"]
    role = await member.administer("RoleGet", pb.AuthRoleGetRequest(role="reader"))
    assert list(role.perm) == [auth.Permission(permType=auth.Permission.READ, key=b"r", range_end=b"s")]


async def test_the_role_root_has_all_keys(member: SecuredMember) -> None:
    role = await member.administer("RoleGet", pb.AuthRoleGetRequest(role="root"))
    assert list(role.perm) == [auth.Permission(permType=auth.Permission.READWRITE, key=b"", range_end=b"\0")]


async def test_root_can_not_be_removed_while_auth_is_on(member: SecuredMember) -> None:
    for method, request in (
        ("UserDelete", pb.AuthUserDeleteRequest(name="root")),
        ("RoleDelete", pb.AuthRoleDeleteRequest(role="root")),
        ("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="root", role="root")),
    ):
        assert await member.client.refused(f"Auth/{method}", request, await member.as_user("root")) == (
            INVALID_ARGUMENT,
            "etcdserver: invalid auth management",
        )


async def test_every_header_is_complete(member: SecuredMember) -> None:
    revision = member.member.applier.store.current_revision
    for method, request in (
        ("AuthStatus", pb.AuthStatusRequest()),
        ("Authenticate", credentials("both", "both-pw")),
        ("RoleAdd", pb.AuthRoleAddRequest(name="new")),
        ("RoleGet", pb.AuthRoleGetRequest(role="new")),
        ("UserList", pb.AuthUserListRequest()),
        ("AuthEnable", pb.AuthEnableRequest()),
    ):
        header = (await member.administer(method, request)).header
        assert (header.cluster_id, header.member_id, up(header.revision), header.raft_term) == (
            member.member.cluster_id,
            member.member.member_id,
            revision,
            member.member.term,
        ), method


# Logging in.


async def test_a_wrong_name_and_a_wrong_password_get_the_same_error(member: SecuredMember) -> None:
    for user, password in (("both", "wrong"), ("both", ""), ("nobody", "both-pw"), ("", ""), ("Both", "x")):
        assert await member.client.refused("Auth/Authenticate", credentials(user, password)) == FAILED


async def test_a_user_without_password_can_not_log_in(member: SecuredMember) -> None:
    options = auth.UserAddOptions(no_password=True)
    await member.administer("UserAdd", pb.AuthUserAddRequest(name="cn", options=options, password="pw"))
    assert await member.client.refused("Auth/Authenticate", credentials("cn", "pw")) == FAILED
    change = pb.AuthUserChangePasswordRequest(name="cn", password="new")
    revision = member.member.applier.auth.revision
    for user, reason in ("root", "delete the user and add it again"), ("both", "permission denied"):
        _, text = await member.client.refused("Auth/UserChangePassword", change, await member.as_user(user))
        assert text.endswith(reason)
    assert member.member.applier.auth.revision == revision
    assert await member.client.refused("Auth/Authenticate", credentials("cn", "new")) == FAILED


async def test_an_empty_new_password_lets_nobody_in(member: SecuredMember) -> None:
    await member.administer("UserChangePassword", pb.AuthUserChangePasswordRequest(name="both"))
    for password in ("", "both-pw"):
        assert await member.client.refused("Auth/Authenticate", credentials("both", password)) == FAILED


async def test_a_user_may_be_added_with_an_empty_password(member: SecuredMember) -> None:
    await member.administer("UserAdd", pb.AuthUserAddRequest(name="open"))
    assert await member.login("open", "")
    assert await member.client.refused("Auth/Authenticate", credentials("open", "x")) == FAILED


async def test_a_password_that_bcrypt_would_cut_off_is_refused(member: SecuredMember) -> None:
    for method, request in (
        ("UserAdd", pb.AuthUserAddRequest(name="long", password="x" * 73)),
        ("UserChangePassword", pb.AuthUserChangePasswordRequest(name="both", password="ü" * 37)),
    ):
        assert await member.client.refused(f"Auth/{method}", request, await member.as_user("root")) == (
            grpc.StatusCode.UNKNOWN,
            "bcrypt: password length exceeds 72 bytes",
        )
    await member.administer("UserAdd", pb.AuthUserAddRequest(name="long", password="x" * 72))
    assert await member.login("long", "x" * 72)
    for password in ("x" * 73, "x" * 71):
        assert await member.client.refused("Auth/Authenticate", credentials("long", password)) == FAILED


@pytest.mark.parametrize("password", ["ü€😀", " ", "a b", "p\0q", "\n", "'\";--"])
async def test_any_text_may_be_a_password(member: SecuredMember, password: str) -> None:
    change = pb.AuthUserChangePasswordRequest(name="both", password=password)
    await member.administer("UserChangePassword", change)
    assert await member.login("both", password)
    assert await member.client.refused("Auth/Authenticate", credentials("both", password + "x")) == FAILED


async def test_the_log_holds_no_password(member: SecuredMember) -> None:
    seen: list[bytes] = []
    apply = member.member.apply

    def spy(kind: object, data: bytes) -> object:
        seen.append(data)
        return apply(kind, data)  # type: ignore[arg-type]

    member.member.apply = spy  # type: ignore[method-assign]
    secret = "correct horse battery staple"
    options = auth.UserAddOptions(no_password=True)
    for method, request in (
        ("UserAdd", pb.AuthUserAddRequest(name="a", password=secret)),
        ("UserAdd", pb.AuthUserAddRequest(name="b", password=secret, options=options)),
        ("UserChangePassword", pb.AuthUserChangePasswordRequest(name="a", password=secret)),
    ):
        await member.administer(method, request)
    await member.login("a", secret)
    assert len(seen) >= 5
    assert not any(secret.encode() in data for data in seen)


async def test_a_hash_from_a_client_neither_sets_nor_erases_a_password(member: SecuredMember) -> None:
    change = pb.AuthUserChangePasswordRequest(name="both", password="new", hashedPassword="bm90IGEgaGFzaA==")
    await member.administer("UserChangePassword", change)
    change.password = ""
    with pytest.raises(grpc.aio.AioRpcError, match="send the password itself"):
        await member.administer("UserChangePassword", change)
    assert await member.login("both", "new")


async def test_a_user_with_only_a_hash_is_not_added(member: SecuredMember) -> None:
    request = pb.AuthUserAddRequest(name="shop", hashedPassword="bm90IGEgaGFzaA==")
    with pytest.raises(grpc.aio.AioRpcError, match="send the password itself"):
        await member.administer("UserAdd", request)
    assert member.member.applier.auth.user("shop") is None
    # The hash is still ignored if the request also says how the user logs in.
    request.options.no_password = True
    await member.administer("UserAdd", request)
    await member.administer("UserAdd", pb.AuthUserAddRequest(name="b", password="pw", hashedPassword="eA=="))
    assert await member.login("b", "pw")


async def test_passwords_are_hashed_with_the_configured_cost(member: SecuredMember) -> None:
    user = member.member.applier.auth.user("both")
    assert user is not None
    assert user.password_hash.startswith(b"$2b$04$")


async def test_a_password_that_changes_while_it_is_compared_is_compared_again(
    member: SecuredMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    matches = Passwords.matches
    rounds: list[bool] = []

    async def slow(*login, **options) -> bool:
        result = await matches(*login, **options)
        rounds.append(result)
        if len(rounds) == 1:
            # The password changes between the comparison and the token.
            request = pb.AuthUserChangePasswordRequest(name="both")
            member.member.propose(
                CommandKind.USER_CHANGE_PASSWORD, request.SerializeToString(), lambda answer: None, MEMBER
            )
        return result

    monkeypatch.setattr(Passwords, "matches", slow)
    assert await member.client.refused("Auth/Authenticate", credentials("both", "both-pw")) == FAILED
    assert rounds == [True, False]


async def test_a_change_of_other_users_during_a_login_only_repeats_the_comparison(
    member: SecuredMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    matches = Passwords.matches
    rounds: list[bool] = []

    async def slow(*login, **options) -> bool:
        rounds.append(await matches(*login, **options))
        if len(rounds) == 1:
            request = pb.AuthRoleAddRequest(name="meanwhile")
            member.member.propose(
                CommandKind.ROLE_ADD, request.SerializeToString(), lambda answer: None, MEMBER
            )
        return rounds[-1]

    monkeypatch.setattr(Passwords, "matches", slow)
    token = await member.login("both")
    assert rounds == [True, True]
    await member.client.kv("KV/Range", GET, (("token", token),))


async def test_waiting_logins_fail_when_the_member_stops() -> None:
    passwords = Passwords(8)
    hashed = await passwords.hashed("right", FLOW)
    waiting = [
        asyncio.ensure_future(passwords.matches("ann", f"wrong {number}", hashed, b"host"))
        for number in range(20 + (os.cpu_count() or 1))
    ]
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    passwords.close()
    answers = await asyncio.gather(*waiting, return_exceptions=True)
    assert sum(isinstance(answer, StoppedError) for answer in answers) >= 20
    with pytest.raises(StoppedError):
        await passwords.hashed("another", FLOW)


async def test_a_login_that_is_given_up_during_the_stop_leaves_no_error_behind() -> None:
    passwords, before = Passwords(8), asyncio.all_tasks()
    login = asyncio.ensure_future(passwords.matches("ann", "wrong", None, b"host"))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    (comparison,) = asyncio.all_tasks() - before - {login}
    passwords._is_closed = True
    login.cancel()
    await asyncio.wait([login, comparison])
    assert comparison.cancelled()
    passwords.close()


async def test_requests_that_wait_while_auth_is_enabled_are_checked_again() -> None:
    async with secured() as member:
        await member.administer("AuthDisable", pb.AuthDisableRequest())
        local = member.member
        for method, request in (
            ("Auth/UserList", pb.AuthUserListRequest()),
            ("Auth/UserGet", pb.AuthUserGetRequest(name="both")),
            ("Auth/RoleGet", pb.AuthRoleGetRequest(role="both")),
            ("Auth/RoleList", pb.AuthRoleListRequest()),
            ("KV/Range", GET),
        ):
            local.applier.auth.is_enabled = False
            local.holds_reads = True
            waiting = asyncio.ensure_future(member.client.refused(method, request))
            await until(lambda: len(local._held) > 0)
            local.applier.auth.is_enabled = True
            local.release()
            assert await waiting == (INVALID_ARGUMENT, "etcdserver: user name is empty"), method


# Tokens.


async def test_a_token_is_sixteen_letters_and_the_index_of_its_entry(member: SecuredMember) -> None:
    token = await member.login("both")
    prefix, index = token.split(".")
    assert len(prefix) == 16
    assert prefix.isalpha()
    assert int(index) == member.member.applied_index
    assert await member.login("both") != token


@pytest.mark.parametrize("name", ["token", "authorization"])
@pytest.mark.parametrize("prefix", ["", "Bearer ", "bearer "])
async def test_a_token_may_be_sent_under_either_name(member: SecuredMember, name: str, prefix: str) -> None:
    token = await member.login("both")
    await member.client.kv("KV/Range", GET, ((name, prefix + token),))


async def test_an_unused_token_expires(member: SecuredMember) -> None:
    shown = await member.as_user("both")
    for _ in range(3):
        member.member.elapsed_s += 299
        await member.client.kv("KV/Range", GET, shown)
    member.member.elapsed_s += 301
    assert await member.client.refused("KV/Range", GET, shown) == INVALID_TOKEN


async def test_the_lifetime_of_tokens_can_be_set() -> None:
    async with secured(auth_token_ttl_s=5) as member:
        shown = await member.as_user("both")
        member.member.elapsed_s += 6
        assert await member.client.refused("KV/Range", GET, shown) == INVALID_TOKEN


async def test_a_new_password_ends_existing_tokens(member: SecuredMember) -> None:
    shown = await member.as_user("both")
    change = pb.AuthUserChangePasswordRequest(name="both", password="new")
    await member.administer("UserChangePassword", change)
    assert await member.client.refused("KV/Range", GET, shown) == INVALID_TOKEN
    assert await member.client.refused("Auth/Authenticate", credentials("both", "both-pw")) == FAILED
    await member.client.kv("KV/Range", GET, (("token", await member.login("both", "new")),))


async def test_a_simple_token_gets_the_new_roles_of_its_user(member: SecuredMember) -> None:
    shown = await member.as_user("nothing")
    await member.administer("UserGrantRole", pb.AuthUserGrantRoleRequest(user="nothing", role="reader"))
    await member.client.kv("KV/Range", GET, shown)
    await member.administer("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="nothing", role="reader"))
    code, _ = await member.client.refused("KV/Range", GET, shown)
    assert code == grpc.StatusCode.PERMISSION_DENIED


async def test_disabling_auth_ends_all_tokens(member: SecuredMember) -> None:
    shown = await member.as_user("both")
    await member.administer("AuthDisable", pb.AuthDisableRequest())
    await member.client.kv("KV/Range", GET, shown)
    await member.client.kv("Auth/AuthEnable", pb.AuthEnableRequest())
    assert await member.client.refused("KV/Range", GET, shown) == INVALID_TOKEN


async def test_a_signed_token_that_is_newer_than_this_member_reads_nothing(tmp_path: Path) -> None:
    """A lagging member must not decide by outdated users and roles."""
    async with secured(auth_token=jwt_config(tmp_path)) as member:
        users = member.member.applier.auth
        token = member.member.tokens.issue("both", users.revision + 1, "", users.password_id("both"))
        shown = (("token", token),)
        for request in (GET, pb.RangeRequest(key=b"r/1", serializable=True)):
            assert await member.client.refused("KV/Range", request, shown) == OLD
        txn = pb.TxnRequest(success=[pb.RequestOp(request_range=GET)])
        assert await member.client.refused("KV/Txn", txn, shown) == OLD


async def test_a_read_notices_a_change_of_users_while_it_waits(tmp_path: Path) -> None:
    async with secured(auth_token=jwt_config(tmp_path)) as member:
        shown = await member.as_user("both")
        local = member.member
        local.holds_reads = True
        waiting = asyncio.ensure_future(member.client.refused("KV/Range", GET, shown))
        await until(lambda: len(local._held) > 0)
        request = pb.AuthUserRevokeRoleRequest(name="both", role="both")
        local.propose(CommandKind.USER_REVOKE_ROLE, request.SerializeToString(), lambda answer: None, MEMBER)
        local.release()
        assert await waiting == OLD


async def test_a_stream_of_a_range_ends_only_when_its_own_user_changes(member: SecuredMember) -> None:
    for number in range(3000):
        request = pb.PutRequest(key=b"r/%05d" % number, value=b"x" * 2000)
        member.member.propose(CommandKind.PUT, request.SerializeToString(), lambda answer: None, MEMBER)
    path, request = "/etcdserverpb.KV/RangeStream", pb.RangeRequest(key=b"r", range_end=b"s")
    stream = member.client.server_stream(path, request, await member.as_user("reader"))
    await stream.read()
    await member.administer("RoleAdd", pb.AuthRoleAddRequest(name="of another user"))
    await read_to_the_end(stream)

    stream = member.client.server_stream(path, request, await member.as_user("reader"))
    await stream.read()
    change = pb.AuthUserRevokeRoleRequest(name="reader", role="reader")
    await member.administer("UserRevokeRole", change)
    with pytest.raises(grpc.aio.AioRpcError):
        await read_to_the_end(stream)
    assert (await stream.code(), await stream.details()) == OLD


@pytest.mark.parametrize(
    ("kind", "change", "attempts", "error"),
    [
        (CommandKind.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="reader"), 4, ""),
        (CommandKind.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="both"), 1, "is old"),
        (CommandKind.ROLE_DELETE, pb.AuthRoleDeleteRequest(role="both"), 2, "permission denied"),
    ],
)
async def test_a_write_that_changes_of_auth_overtake_fails_only_for_its_own(
    member, kind, change, attempts, error
):
    shown, local, proposed = await member.as_user("both"), member.member, []

    def overtaken(*write):
        proposed.append(write)
        local.propose(kind, change.SerializeToString(), lambda _: None, MEMBER)
        local.propose(*write[:4])
        return True

    local.consensus.divert = overtaken
    revision, put = local.applier.store.current_revision, pb.PutRequest(key=b"r/1", prev_kv=True)
    if error:
        assert error in (await member.client.refused("KV/Put", put, shown))[1]
    else:
        assert (await member.client.kv("KV/Put", put, shown)).prev_kv.value == b"value"
    assert (len(proposed), local.applier.store.current_revision) == (attempts, revision + (not error))


@pytest.mark.sources
async def test_a_token_is_valid_before_watches_get_the_events_of_its_batch(member, monkeypatch):
    tokens, known = member.member.tokens, []
    monkeypatch.setattr(member.member.hub, "notify_batch", lambda _: known.append(len(tokens)) or ())
    await member.login("both")
    assert known == [1]


async def read_to_the_end(stream: grpc.aio.UnaryStreamCall) -> None:
    while await stream.read() is not grpc.aio.EOF:
        pass


async def test_a_lagging_member_waits_until_it_knows_a_token(member: SecuredMember) -> None:
    """The login is committed, but this member has not applied it yet."""
    local = member.member
    token = f"abcdefghijklmnop.{local.applied_index + 1}"
    local.holds_reads = True
    waiting = asyncio.ensure_future(
        member.client.kv("Cluster/MemberList", pb.MemberListRequest(), (("token", token),))
    )
    stream = WatchStream(member.client, (("token", token),))
    await stream.send(create_request=pb.WatchCreateRequest(key=b"r/1"))
    await until(lambda: len(local._held) == 2)
    local.tokens.apply([TokenAssigned("both", token, local.applier.auth.password_id("both"))])
    local.release()
    assert len((await waiting).members) == 1
    assert (await stream.next()).created
    stream.cancel()


async def test_an_invented_token_is_refused(member: SecuredMember) -> None:
    shown = (("token", "abcdefghijklmnop.999999999"),)
    assert await member.client.refused("KV/Range", GET, shown) == INVALID_TOKEN
    assert await member.client.refused("KV/Put", pb.PutRequest(key=b"r/1"), shown) == INVALID_TOKEN


# Watches.


@pytest.mark.parametrize(
    ("shown", "reason"),
    [
        ((), "rpc error: code = InvalidArgument desc = etcdserver: user name is empty"),
        (
            (("token", "abc.1"),),
            "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
        ),
    ],
)
async def test_a_watch_without_a_valid_user_gets_the_reason(
    member: SecuredMember, shown: tuple[tuple[str, str], ...], reason: str
) -> None:
    stream = WatchStream(member.client, shown)
    response = await stream.create(b"r/1")
    assert (response.created, response.canceled, response.watch_id) == (True, True, -1)
    assert response.cancel_reason == reason
    stream.cancel()


async def test_one_stream_may_have_allowed_and_refused_watches(
    member: SecuredMember,
) -> None:
    stream = WatchStream(member.client, await member.as_user("reader"))
    assert (await stream.create(b"other")).canceled
    allowed = await stream.create(b"r", b"s")
    assert not allowed.canceled
    await member.by("root", "KV/Put", pb.PutRequest(key=b"other"))
    await member.by("root", "KV/Put", pb.PutRequest(key=b"r/1"))
    response = await stream.next()
    assert [event.kv.key for event in response.events] == [b"r/1"]
    stream.cancel()


# Certificates.


class Call:
    """A call as the transports pass it on."""

    def __init__(self, common_name: str | None, **metadata: str) -> None:
        self.common_name = common_name
        self.metadata = {name.replace("_", "-"): value for name, value in metadata.items()}
        self.peer = "peer"
        self.deadline_s = None
        self.is_cancelled = False


def gate_of(*, asks_for_certificates: bool) -> Gate:
    file = Path("/nonexistent")
    local = LocalMember(
        local_config(
            cert_file=file, key_file=file, trusted_ca_file=file, client_cert_auth=asks_for_certificates
        )
    )
    local.applier.auth.is_enabled = True
    return Gate(local)


async def test_with_client_certificates_the_common_name_is_the_user() -> None:
    gate = gate_of(asks_for_certificates=True)
    assert gate.caller(Call("alice")) == Caller("alice", 1)
    with pytest.raises(UserEmptyError):
        gate.caller(Call(None))
    with pytest.raises(UserEmptyError):
        gate_of(asks_for_certificates=False).caller(Call("alice"))


async def test_a_token_takes_precedence_over_a_certificate() -> None:
    with pytest.raises(InvalidTokenError):
        gate_of(asks_for_certificates=True).caller(Call("alice", token="wrong.1"))


async def test_the_certificate_of_a_gateway_identifies_no_user() -> None:
    with pytest.raises(UserEmptyError):
        gate_of(asks_for_certificates=True).caller(Call("gateway", grpcgateway_accept="*/*"))


async def test_without_auth_no_caller_is_identified() -> None:
    local = LocalMember()
    assert Gate(local).caller(Call(None, token="wrong.1")) is None


async def test_a_failed_login_does_not_affect_others() -> None:
    async with serve(LocalMember(local_config(bcrypt_cost=4))) as served:
        await served.put(b"k")
        code, _ = await served.client.refused("Auth/Authenticate", credentials("x" * 100_000, "y"))
        assert code == PRECONDITION
        await served.put(b"k")


async def test_logins_of_disconnected_clients_are_dropped(
    member: SecuredMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_go_on = threading.Event()
    compared: list[bytes] = []

    def matches(password: bytes, password_hash: bytes) -> bool:
        may_go_on.wait(DEADLINE_S)
        compared.append(password)
        return False

    monkeypatch.setattr("kvnode.api.auth.passwords._matches", matches)
    authenticate = member.client.method("/etcdserverpb.Auth/Authenticate")
    calls = [
        authenticate(credentials("root", f"wrong {number}").SerializeToString()) for number in range(100)
    ]
    passwords = member.served.services._passwords
    await until(lambda: passwords.window.waiting.count + passwords.window.used_us == 99)  # and the reserve
    for call in calls:
        call.cancel()
    await until(lambda: passwords.window.waiting.count + passwords.window.used_us == 0)
    may_go_on.set()
    assert await member.client.refused("Auth/Authenticate", credentials("root", "last")) == FAILED
    assert len(compared) <= 2 + (os.cpu_count() or 1)
