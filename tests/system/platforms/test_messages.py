"""kvnode.pb matches its sources, and shares a process with other etcd clients and generated code."""

import os
import pickle
import subprocess
import sys

import pytest
from kvnode.pb import kv_pb2, rpc_pb2
from kvtest.documents import ROOT

SOURCES = {
    # Another etcd client, with an import that collides with nothing, and a file that builds on its messages.
    "base": "package base; message Note { string name = 1; }",
    "auth": "package authpb; message User {}",
    "kv": 'package mvccpb; import "base.proto"; message KeyValue { base.Note a = 1; }',
    "rpc": 'package etcdserverpb; import "kv.proto"; message PutRequest { mvccpb.KeyValue kv = 1; }',
    "more": 'package more; import "rpc.proto"; message Batch { etcdserverpb.PutRequest put = 1; }',
    "user": 'package user; import "kvnode/pb/rpc.proto"; message Job { etcdserverpb.PutRequest put = 1; }',
    "twin": "package user; message Job {}",
}
THEIRS = """
import kv_pb2, rpc_pb2, more_pb2
assert more_pb2.Batch(put=rpc_pb2.PutRequest(kv=kv_pb2.KeyValue(a={"name": "n"}))).put.kv.a.name == "n"
"""
OURS = """
from kvclient import Client
from kvnode.pb.kv_pb2 import KeyValue
from kvnode.pb.rpc_pb2 import PutRequest, PutResponse
assert PutResponse(prev_kv=KeyValue(key=b"k")).SerializeToString().hex() == "12030a016b"
"""
USERS = """
import user_pb2
from kvnode.pb.rpc_pb2 import PutRequest
assert user_pb2.Job(put=PutRequest(key=b"k")).put == PutRequest(key=b"k")
"""
LOOK_UPS = """
from google.protobuf import any_pb2, json_format, symbol_database
assert symbol_database.Default().GetSymbol("mvccpb.KeyValue") is KeyValue
packed = any_pb2.Any()
packed.Pack(KeyValue(version=7))
assert json_format.MessageToDict(packed)["version"] == "7"
"""
ANOTHER_COLLISION = """
try:
    import twin_pb2
except TypeError as error:
    assert "user.Job" in str(error)
else:
    raise AssertionError("a collision between a user's own files was hidden")
"""


@pytest.fixture(scope="module")
def generated(tmp_path_factory):
    folder = tmp_path_factory.mktemp("generated")
    for name, source in SOURCES.items():
        (folder / f"{name}.proto").write_text(f'syntax = "proto3"; {source}')
    protoc = [sys.executable, "-m", "grpc_tools.protoc", "-I.", f"-I{ROOT}/node/proto", "--python_out=."]
    for names in (["base", "auth", "kv", "rpc", "more"], ["user"], ["twin"]):  # protoc refuses collisions too
        subprocess.run([*protoc, *(f"{name}.proto" for name in names)], cwd=folder, check=True)
    return folder


@pytest.mark.parametrize(
    ("implementation", "program"),
    [
        pytest.param("upb", OURS + USERS + THEIRS + LOOK_UPS + ANOTHER_COLLISION, id="ours-first"),
        pytest.param("upb", USERS + OURS + LOOK_UPS, id="users-first"),
        pytest.param("upb", THEIRS + OURS, id="theirs-first"),
        pytest.param("upb", "import kvnode.pb.kv_pb2, auth_pb2" + THEIRS + OURS, id="theirs-between"),
        # python-etcd3 needs this implementation.
        pytest.param("python", OURS + USERS + THEIRS, id="pure-ours-first"),
        pytest.param("python", THEIRS + OURS + USERS, id="pure-theirs-first"),
    ],
)
def test_other_generated_code_can_repeat_or_import_our_messages(generated, implementation, program):
    environment = os.environ | {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": implementation}
    subprocess.run([sys.executable, "-Werror", "-c", program], env=environment, cwd=generated, check=True)


def test_messages_can_be_pickled():
    response = rpc_pb2.RangeResponse(kvs=[kv_pb2.KeyValue(key=b"k")])
    assert pickle.loads(pickle.dumps((response, response.kvs[0]))) == (response, kv_pb2.KeyValue(key=b"k"))


def test_the_generated_modules_are_up_to_date(tmp_path):
    subprocess.run([sys.executable, ROOT / "node/proto/generate.py", tmp_path], check=True)
    generated, kept = (
        {file.name: file.read_text() for file in folder.glob("kvnode/pb/*_pb2.py*")}
        for folder in (tmp_path, ROOT / "node")
    )
    assert generated == kept, "run `make messages`"
