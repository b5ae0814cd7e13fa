"""A member maps files for lists of scattered values, and gives that memory back by itself."""

import random
from pathlib import Path

import grpc
import pytest
from kvnode.pb import rpc_pb2 as pb
from kvtest.mappings import mapped_values, require_cached_reads
from kvtest.processes import MemberProcess
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.outside

ALL = pb.RangeRequest(key=b"k", range_end=b"l").SerializeToString()
PAIRS = [(b"k%03d" % number, b"%05d" % number * 1000) for number in range(600)]


def test_files_stay_mapped_only_while_lists_need_them(tmp_path: Path) -> None:
    require_cached_reads(tmp_path)
    member = MemberProcess("a", tmp_path)
    target, shuffled = member.client_url.removeprefix("http://"), random.Random(1).sample(PAIRS, len(PAIRS))

    def is_mapped_after_lists() -> bool:
        whole = channel.unary_unary("/etcdserverpb.KV/Range", None, pb.RangeResponse.FromString)
        stream = channel.unary_stream("/etcdserverpb.KV/RangeStream", None, pb.RangeStreamResponse.FromString)
        for answers in (
            [whole(ALL, wait_for_ready=True, timeout=DEADLINE_S)],
            [piece.range_response for piece in stream(ALL, timeout=DEADLINE_S)],
        ):
            assert [(pair.key, pair.value) for answer in answers for pair in answer.kvs] == PAIRS
        return bool(mapped_values(tmp_path, member.pid))

    member.start()
    try:
        member.wait_serving()
        with grpc.insecure_channel(target) as channel:
            for first in range(0, len(PAIRS), 100):
                puts = [
                    {"request_put": {"key": key, "value": value}}
                    for key, value in shuffled[first : first + 100]
                ]
                channel.unary_unary("/etcdserverpb.KV/Txn")(
                    pb.TxnRequest(success=puts).SerializeToString(), timeout=DEADLINE_S
                )
        member.kill()  # it has the new records in memory
        member.start()
        member.wait_serving()
        with grpc.insecure_channel(target) as channel:
            wait_until(is_mapped_after_lists, what="a file is mapped")
        wait_until(lambda: not mapped_values(tmp_path, member.pid), what="no file is mapped")
    finally:
        member.kill()
