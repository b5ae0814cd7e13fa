"""Sizes, durations, quotes and JSON are formatted like in etcdctl."""

import io
import json
from contextlib import redirect_stdout

import pytest
from google.protobuf.json_format import MessageToDict
from hypothesis import given
from hypothesis import strategies as st
from kvnode.pb import kv_pb2, rpc_pb2
from kvnode.rpc.json.writer import write_message
from kvtools.output.go_text import duration, quoted, size
from kvtools.output.gojson import message_fields, messages, write_json


def dumps(value: object) -> str:
    with redirect_stdout(io.TextIOWrapper(io.BytesIO())) as stream:
        write_json(value)
        return stream.buffer.getvalue().decode().removesuffix("\n")


@pytest.mark.parametrize(
    ("count", "text"),
    [
        (0, "0 B"),
        (9, "9 B"),
        (10, "10 B"),
        (999, "999 B"),
        (1000, "1.0 kB"),
        (20480, "20 kB"),
        (9949, "9.9 kB"),
        (9950, "10 kB"),
        (2147483648, "2.1 GB"),
    ],
)
def test_sizes_are_decimal_with_two_digits(count: int, text: str) -> None:
    assert size(count) == text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0s"),
        (0.000000005, "5ns"),
        (0.0000015, "1.5µs"),
        (0.003406955, "3.406955ms"),
        (1.5, "1.5s"),
        (120, "2m0s"),
        (3661.25, "1h1m1.25s"),
    ],
)
def test_durations_are_formatted_like_in_go(seconds: float, text: str) -> None:
    assert duration(seconds) == text


def test_quoted_bytes_escape_unprintable_characters() -> None:
    assert quoted(b'a"b\\\n\x00\xff\xc3\xa9') == '"a\\"b\\\\\\n\\x00\\xffé"'


def test_json_output_omits_zeroes_and_uses_the_names_of_the_api() -> None:
    response = rpc_pb2.TxnResponse(
        header=rpc_pb2.ResponseHeader(cluster_id=2**64 - 1, revision=3),
        responses=[
            rpc_pb2.ResponseOp(
                response_range=rpc_pb2.RangeResponse(kvs=[kv_pb2.KeyValue(key=b"k", value=b"\xff")], count=1)
            ),
            rpc_pb2.ResponseOp(response_put=rpc_pb2.PutResponse()),
        ],
    )
    assert json.loads(dumps(message_fields(response))) == {
        "header": {"cluster_id": 2**64 - 1, "revision": 3},
        "responses": [
            {"Response": {"response_range": {"kvs": [{"key": "aw==", "value": "/w=="}], "count": 1}}},
            {"Response": {"response_put": {}}},
        ],
    }


def test_json_escapes_html_characters_like_go() -> None:
    assert dumps({"url": "a<b>&"}) == '{"url":"a\\u003cb\\u003e\\u0026"}'


_PAIRS = st.builds(
    kv_pb2.KeyValue,
    key=st.binary(max_size=3),
    value=st.binary(max_size=3),
    **dict.fromkeys(
        ["create_revision", "mod_revision", "version", "lease"], st.sampled_from([0, 1, -1, 2**63 - 1])
    ),
)


@given(st.sampled_from([0, 1]), st.none() | _PAIRS, st.none() | _PAIRS)
def test_the_shortcuts_for_pairs_write_the_same_json_as_reflection(kind, pair, previous):
    event = kv_pb2.Event(type=kind, kv=pair, prev_kv=previous)
    for message in event, event.kv:
        assert dumps(messages([message])) == dumps([message_fields(message)])
    assert json.loads(write_message(event)) == MessageToDict(event, preserving_proto_field_name=True)


@pytest.mark.parametrize("count", [1, 256, 257, 600])
def test_long_lists_are_written_in_their_places(count):
    pairs = [kv_pb2.KeyValue(key=b"%d" % number) for number in range(count)]
    slow = list(map(message_fields, pairs))
    assert dumps([messages(pairs), "<\\ud800", messages(pairs[:1])]) == dumps([slow, "<\\ud800", slow[:1]])
