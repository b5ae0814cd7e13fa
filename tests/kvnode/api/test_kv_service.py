"""KV as clients see it: headers, exact errors, and which requests are not written to the log."""

import grpc
from kvnode.pb import rpc_pb2 as pb
from kvnode.server.errors import RequestTimeoutError
from kvtest.members.local_member import CLUSTER_ID, MEMBER_ID, LocalMember, local_config
from kvtest.members.served_member import ServedMember, serve
from kvtest.members.shifted import up
from kvtest.waiting import until

INVALID = grpc.StatusCode.INVALID_ARGUMENT
OUT_OF_RANGE = grpc.StatusCode.OUT_OF_RANGE


def header(revision: int) -> pb.ResponseHeader:
    return pb.ResponseHeader(cluster_id=CLUSTER_ID, member_id=MEMBER_ID, revision=revision, raft_term=2)


def range_op(key: bytes, **fields: object) -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, **fields))  # type: ignore[arg-type]


async def test_only_the_outer_header_of_a_transaction_is_complete(served: ServedMember) -> None:
    request = pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"a")), range_op(b"a")])
    answer = await served.client.kv("KV/Txn", request)
    assert answer.succeeded
    assert answer.header == header(2)
    assert answer.responses[0].response_put.header == pb.ResponseHeader(revision=2)
    assert answer.responses[1].response_range.header == pb.ResponseHeader(revision=2)


async def test_a_transaction_of_reads_stays_out_of_the_log(served: ServedMember) -> None:
    await served.put(b"a", b"1")
    proposals = served.member.proposals
    answer = await served.client.kv("KV/Txn", pb.TxnRequest(success=[range_op(b"a")]))
    assert answer.responses[0].response_range.kvs[0].value == b"1"
    assert answer.header == header(2)
    assert served.member.proposals == proposals


async def test_a_nested_transaction_goes_through_the_log_even_if_it_only_reads(served: ServedMember) -> None:
    nested = pb.RequestOp(request_txn=pb.TxnRequest(success=[range_op(b"a")]))
    await served.client.kv("KV/Txn", pb.TxnRequest(success=[nested]))
    assert served.member.proposals == 1


async def test_a_linearizable_read_waits_and_a_serializable_one_does_not(served: ServedMember) -> None:
    served.member.holds_reads = True
    path = "/etcdserverpb.KV/Range"
    waiting = served.client.method(path)(pb.RangeRequest(key=b"a").SerializeToString())
    await until(lambda: len(served.member._held) == 1)
    local = await served.client.kv("KV/Range", pb.RangeRequest(key=b"a", serializable=True))
    assert local.header == header(1)
    await served.put(b"a", b"written meanwhile")
    served.member.release()
    answer = pb.RangeResponse.FromString(await waiting)
    assert answer.kvs[0].value == b"written meanwhile"


async def test_a_transaction_of_serializable_reads_needs_no_quorum(served: ServedMember) -> None:
    served.member.failure = RequestTimeoutError()
    local = pb.TxnRequest(success=[range_op(b"a", serializable=True)])
    assert (await served.client.kv("KV/Txn", local)).succeeded
    mixed = pb.TxnRequest(success=[range_op(b"a", serializable=True), range_op(b"b")])
    only_comparing = pb.TxnRequest(compare=[pb.Compare(key=b"a")])
    for linearizable in (mixed, only_comparing):
        assert await served.client.refused("KV/Txn", linearizable) == (
            grpc.StatusCode.UNAVAILABLE,
            "etcdserver: request timed out",
        )


async def test_a_physical_compaction_is_answered_when_the_records_are_gone(served: ServedMember) -> None:
    for _ in range(3):
        await served.put(b"a")
    answer = await served.client.kv("KV/Compact", pb.CompactionRequest(revision=4, physical=True))
    assert answer == pb.CompactionResponse(header=header(4))
    assert served.member.applier.store.compacted_revision == up(4)


async def test_a_request_above_the_limit_is_refused_by_the_member_and_far_above_by_the_transport() -> None:
    async with serve(LocalMember(local_config(max_request_bytes=1000))) as served:
        assert await served.client.refused("KV/Put", pb.PutRequest(key=b"a", value=b"x" * 1001)) == (
            INVALID,
            "etcdserver: request is too large",
        )
        far_above = pb.PutRequest(key=b"a", value=b"x" * (600 * 1024))
        code, _ = await served.client.refused("KV/Put", far_above)
        assert code is grpc.StatusCode.RESOURCE_EXHAUSTED


async def test_a_learner_reads_its_own_state_and_nothing_else(served: ServedMember) -> None:
    served.member.state.is_learner = True
    local = await served.client.kv("KV/Range", pb.RangeRequest(key=b"a", serializable=True))
    assert local.header == header(1)
    refusal = (grpc.StatusCode.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")
    assert await served.client.refused("KV/Range", pb.RangeRequest(key=b"a")) == refusal
    for method in (
        "KV/Put",
        "KV/DeleteRange",
        "KV/Txn",
        "KV/Compact",
        "Lease/LeaseGrant",
        "Cluster/MemberList",
    ):
        assert await served.client.refused(method, b"") == refusal


async def test_a_client_that_asks_for_a_leader_is_served_in_an_early_election(served: ServedMember) -> None:
    served.member._raft.begin_grace()
    served.member.set_leader(0)
    request = pb.RangeRequest(key=b"a", serializable=True)
    assert (await served.client.kv("KV/Range", request, (("hasleader", "true"),))).header.revision


async def test_a_client_that_asks_for_a_leader_is_refused_when_none_is_known(served: ServedMember) -> None:
    served.member.set_leader(0)
    needs_leader = (("hasleader", "true"),)
    request = pb.RangeRequest(key=b"a", serializable=True)
    assert await served.client.refused("KV/Range", request, needs_leader) == (
        grpc.StatusCode.UNAVAILABLE,
        "etcdserver: no leader",
    )
    await served.client.kv("KV/Range", request)


async def test_invalid_bytes_are_refused(served: ServedMember) -> None:
    for method in ("KV/Range", "KV/Put", "KV/Txn", "Lease/LeaseGrant"):
        code, message = await served.client.refused(method, b"\xff\xff\xff")
        assert code is grpc.StatusCode.INTERNAL
        assert message.startswith("grpc: error unmarshalling request")
