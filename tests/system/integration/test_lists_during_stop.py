"""A member that is told to stop finishes the lists that it has begun."""

import base64
import http.client
import json
import signal
import ssl
from collections.abc import Callable
from pathlib import Path

import grpc
import pytest
from kvnode.pb import rpc_pb2 as pb
from kvtest.certificates import TestAuthority
from kvtest.ports import free_port
from kvtest.processes import MemberProcess
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.costly

KEYS = 30
#: Together, more than the buffers and windows on the way can hold.
VALUE = bytes(1_000_000)
ALL = pb.RangeRequest(key=b"k", range_end=b"l").SerializeToString()


def begin_stream(channel: grpc.Channel) -> Callable[[], int]:
    parts = channel.unary_stream("/etcdserverpb.KV/RangeStream", None, pb.RangeStreamResponse.FromString)(ALL)
    first = next(parts)
    return lambda: sum(len(part.range_response.kvs) for part in (first, *parts))


def begin_json(connection: http.client.HTTPConnection) -> Callable[[], int]:
    key, end = (base64.b64encode(each).decode() for each in (b"k", b"l"))
    connection.request("POST", "/v3/kv/range", json.dumps({"key": key, "range_end": end}))
    response = connection.getresponse()
    return lambda: len(json.load(response)["kvs"])


@pytest.mark.parametrize(("rpc", "is_tls"), [("http2", True), ("grpcio", False)])
def test_lists_outlast_the_other_calls(tmp_path: Path, rpc: str, is_tls: bool) -> None:
    files = TestAuthority(tmp_path).issue("member") if is_tls else None
    member = MemberProcess("a", tmp_path, tls=files, flags={"rpc": rpc})
    target = member.client_url.partition("://")[2]
    options = [("grpc.max_receive_message_length", -1), ("grpc.http2.bdp_probe", 0)]
    if files is None:
        member.flags["listen-client-http-urls"] = f"http://127.0.0.1:{(port := free_port())}"
        channel = grpc.insecure_channel(target, options)
        gateway = http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)
    else:
        pems = (each.read_bytes() for each in (files.ca_file, files.key_file, files.cert_file))
        channel = grpc.secure_channel(target, grpc.ssl_channel_credentials(*pems), options)
        context = ssl.create_default_context(cafile=files.ca_file)
        context.load_cert_chain(files.cert_file, files.key_file)
        gateway = http.client.HTTPSConnection(target, context=context, timeout=DEADLINE_S)
    # So that the lists also finish on a busy machine.
    patient = "from kvnode.cli import node; node.STOP_LISTS_S = 60; import runpy; runpy.run_module('kvnode', run_name='__main__')"  # noqa: E501
    member.command = (member.command[0], "-c", patient)
    member.start()
    try:
        member.wait_serving()
        for number in range(KEYS):
            request = pb.PutRequest(key=b"k%d" % number, value=VALUE)
            channel.unary_unary("/etcdserverpb.KV/Put")(request.SerializeToString(), wait_for_ready=True)
        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"w")).SerializeToString()
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([create]))
        next(watch)
        lists = [begin_stream(channel), begin_json(gateway)]
        assert member.process is not None
        member.process.send_signal(signal.SIGTERM)
        with pytest.raises(grpc.RpcError, match="server stopped"):
            next(watch)
        with pytest.raises(TimeoutError):
            # Longer than a stop without lists may take.
            wait_until(lambda: not member.is_running, what="the member exits", timeout_s=1.6)
        assert member.http_get("/readyz")[0] == 503
        assert [finish() for finish in lists] == [KEYS, KEYS]
        assert member.wait_exit() == 0
    finally:
        channel.close()
        gateway.close()
        member.kill()
