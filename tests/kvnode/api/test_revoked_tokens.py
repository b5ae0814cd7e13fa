"""A signed token ends with its user's password, whoever has issued it."""

import asyncio
from pathlib import Path

import jwt
import pytest
from kvnode.auth.records import User
from kvnode.auth.store import AuthStore
from kvnode.pb import rpc_pb2 as pb
from kvnode.server.auth.jwt import JwtTokens
from kvtest.members.local_member import LocalMember, local_config
from kvtest.members.secured_member import jwt_config, secured
from kvtest.waiting import until

ANN, BOB = User("ann", b"hash"), User("bob", b"other")
NEW_ANN = User("ann", b"new")


def revoked(folder: Path, auth: AuthStore) -> tuple[bool, bool]:
    """Whether Ann's tokens of revision 7 are revoked: ours, and one with only etcd's claims."""
    config = jwt_config(folder)
    tokens = JwtTokens(config)
    own = tokens.issue("ann", 7, "", ANN.password_id())
    foreign = jwt.encode({"username": "ann", "revision": 7}, config.private_key.read_bytes())
    return tokens.is_revoked(own, auth), tokens.is_revoked(foreign, auth)


@pytest.mark.parametrize(
    ("changes", "is_revoked"),
    [
        ([("grant_role", "ann", "root"), ("change_password", "bob", b"new"), ("delete_user", "bob")], False),
        ([("change_password", "ann", b"new")], True),
        ([("delete_user", "ann")], True),
        ([("delete_user", "ann"), ("add_user", NEW_ANN)], True),
        ([("replace", AuthStore([ANN], revision=9))], False),
        ([("replace", AuthStore([NEW_ANN], revision=9))], True),
        ([("replace", AuthStore([BOB], revision=9))], True),
    ],
)
async def test_only_a_new_password_or_a_deletion_revokes(tmp_path, changes, is_revoked):
    auth, batch = AuthStore([ANN, BOB], revision=7), LocalMember(local_config()).applier.engine.batch()
    for method, *arguments in changes:
        getattr(auth, method)(*arguments, batch)
    assert revoked(tmp_path, auth) == (is_revoked, is_revoked)


def test_a_restart_revives_no_token(tmp_path):
    assert revoked(tmp_path, AuthStore([ANN], revision=7)) == (False, False)
    assert revoked(tmp_path, AuthStore([NEW_ANN], revision=8)) == (True, True)
    assert revoked(tmp_path, AuthStore([ANN], revision=8)) == (False, True), "the change is unknown"


def test_a_restore_with_a_new_password_revokes_a_token_of_a_higher_revision(tmp_path):
    assert revoked(tmp_path, AuthStore([NEW_ANN], revision=3))[0]


async def test_a_lagging_member_waits_for_the_password_of_a_token(tmp_path):
    async with secured(auth_token=jwt_config(tmp_path)) as member:
        local, auth = member.member, member.member.applier.auth
        shown = (("token", local.tokens.issue("ann", auth.revision + 1, "", ANN.password_id())),)
        local.holds_reads = True
        waiting = asyncio.ensure_future(member.client.kv("Cluster/MemberList", pb.MemberListRequest(), shown))
        await until(lambda: len(local._held) == 1)
        auth.add_user(ANN, local.applier.engine.batch())
        local.release()
        assert (await waiting).members
