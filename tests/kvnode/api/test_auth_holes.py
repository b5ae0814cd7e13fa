"""Security holes that etcd's authentication once had. kvnode must have none of them."""

from collections.abc import AsyncIterator

import grpc
import pytest
from kvnode.api.services import kv
from kvnode.apply.commands import CommandKind
from kvnode.auth.caller import MEMBER
from kvnode.pb import rpc_pb2 as pb
from kvtest.members.secured_member import SecuredMember, secured

EMPTY = (grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty")
DENIED = (grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")


@pytest.fixture
async def member() -> AsyncIterator[SecuredMember]:
    async with secured() as secured_member:
        yield secured_member


@pytest.mark.sources
async def test_a_large_request_is_checked_only_for_valid_users(
    member: SecuredMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise 57 KB of nested operations could keep a member busy for a second without credentials."""
    checked = []
    monkeypatch.setattr(kv, "check_txn", lambda request, max_ops: checked.append(request))
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"both", value=bytes(5000)))
    get = pb.RequestOp(request_range=pb.RangeRequest(key=b"both"))
    request = pb.TxnRequest(success=[put, get])
    assert await member.client.refused("KV/Txn", request) == EMPTY
    invalid = (grpc.StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
    assert await member.client.refused("KV/Txn", request, (("token", "wrong"),)) == invalid
    assert not checked
    await member.by("root", "KV/Txn", request)
    assert checked == [request]


async def test_a_lease_does_not_show_keys_that_only_the_leader_knows(member: SecuredMember) -> None:
    """A lagging member checks only the keys that it knows, but the leader may return others."""
    leases = member.member.leases
    real = leases.time_to_live

    async def of_the_leader(lease_id: int, keys: bool) -> pb.LeaseTimeToLiveResponse:
        response = await real(lease_id, keys)
        response.keys.append(b"other")
        return response

    leases.time_to_live = of_the_leader
    request = pb.LeaseTimeToLiveRequest(ID=7, keys=True)
    assert await member.client.refused("Lease/LeaseTimeToLive", request, await member.as_user("reader")) == (
        DENIED
    )


async def test_a_write_proposed_before_auth_was_enabled_is_refused(
    member: SecuredMember,
) -> None:
    answers: list[object] = []
    request = pb.PutRequest(key=b"r/1", value=b"late")
    member.member.propose(CommandKind.PUT, request.SerializeToString(), answers.append)
    assert str(answers[0]) == "user name is empty"


async def test_no_user_can_act_as_a_member(member: SecuredMember) -> None:
    """In the log, members have the empty name, so no user may have it."""
    assert member.member.applier.auth.user(MEMBER.user) is None
    request = pb.AuthUserAddRequest(name=MEMBER.user, password="p")
    assert await member.client.refused("Auth/UserAdd", request, await member.as_user("root")) == EMPTY


@pytest.mark.sources
async def test_the_limit_of_comparisons_reveals_nothing_about_the_keys_of_others(
    member: SecuredMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvnode.apply.txn.MAX_COMPARED_KEYS", 0)
    await member.by("root", "KV/Put", pb.PutRequest(key=b"secret"))
    for success in ([], [{"request_txn": {}}]):
        request = pb.TxnRequest(compare=[{"key": b"sec", "range_end": b"sed"}], success=success)
        assert await member.client.refused("KV/Txn", request) == EMPTY
        assert await member.client.refused("KV/Txn", request, await member.as_user("both")) == DENIED
        _, message = await member.client.refused("KV/Txn", request, await member.as_user("root"))
        assert message == "etcdserver: too many operations in txn request"
