"""A small compressed answer could fill a client's memory."""

from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from kvclient import KvClientError
from kvclient.sync import Client
from kvnode.pb.kv_pb2 import KeyValue
from kvnode.pb.rpc_pb2 import RangeResponse
from kvtest.waiting import DEADLINE_S

VALUE = bytes(1 << 20)


@pytest.mark.parametrize("compression", [grpc.Compression.Gzip, grpc.Compression.NoCompression])
def test_only_plain_answers_are_read(compression):
    def answer(*_):
        return RangeResponse(kvs=[KeyValue(key=b"k", value=VALUE)]).SerializeToString()

    server = grpc.server(ThreadPoolExecutor(1), compression=compression)
    handlers = {"Range": grpc.unary_unary_rpc_method_handler(answer)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("etcdserverpb.KV", handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        with Client(f"127.0.0.1:{port}", timeout_s=DEADLINE_S) as kv:
            if compression is grpc.Compression.Gzip:
                with pytest.raises(KvClientError, match="gzip"):
                    kv.get("k")
            else:
                assert kv.get("k").value == VALUE
    finally:
        server.stop(0).wait()
