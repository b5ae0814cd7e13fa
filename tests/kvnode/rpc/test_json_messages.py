"""Conversion between JSON and messages by the rules of protobuf."""

import base64
import contextlib
import json
import tracemalloc
from collections.abc import Callable

import pytest
from google import protobuf
from google.protobuf import json_format
from hypothesis import example, given
from hypothesis import strategies as st
from kvnode.pb import rpc_pb2 as pb
from kvnode.rpc.gateway.calls import RequestLimits
from kvnode.rpc.json.reader import MAX_VALUES, JsonError, check_beginning, read_message
from kvnode.rpc.json.splitter import JsonSplitter
from kvnode.rpc.json.writer import write_message, write_status
from kvtest.growth import assert_linear

INT64 = st.integers(-(2**63), 2**63 - 1)
KEYS = st.binary(max_size=12)

PUTS = st.builds(pb.PutRequest, key=KEYS, value=KEYS, lease=INT64, prev_kv=st.booleans())
RANGES = st.builds(
    pb.RangeRequest,
    key=KEYS,
    limit=INT64,
    sort_order=st.sampled_from([0, 1, 2]),
    sort_target=st.sampled_from([0, 1, 2, 3, 4]),
    keys_only=st.booleans(),
)
OPS = st.one_of(
    st.builds(pb.RequestOp, request_put=PUTS),
    st.builds(pb.RequestOp, request_range=RANGES),
    st.just(pb.RequestOp()),
)
COMPARES = st.one_of(
    st.builds(pb.Compare, key=KEYS, version=INT64, target=st.sampled_from([0, 1, 2, 3, 4])),
    st.builds(pb.Compare, key=KEYS, value=KEYS),
)
TXNS = st.recursive(
    st.builds(pb.TxnRequest, compare=st.lists(COMPARES, max_size=3), success=st.lists(OPS, max_size=3)),
    lambda txns: st.builds(
        pb.TxnRequest, failure=st.lists(st.builds(pb.RequestOp, request_txn=txns), max_size=2)
    ),
    max_leaves=4,
)
MEMBERS = st.builds(
    pb.Member,
    ID=st.integers(0, 2**64 - 1),
    name=st.text(max_size=8),
    peerURLs=st.lists(st.text(max_size=8), max_size=3),
    isLearner=st.booleans(),
)

#: protobuf 5 has renamed this option.
WITH_ZEROS = (
    "including_default_value_fields"
    if protobuf.__version__.startswith("4.")
    else "always_print_fields_with_no_presence"
)


@given(TXNS)
def test_messages_are_written_as_the_protobuf_library_writes_them(message: pb.TxnRequest) -> None:
    text = write_message(message)
    expected = json_format.MessageToDict(message, preserving_proto_field_name=True)
    assert json.loads(text) == expected
    assert read_message(text.encode(), pb.TxnRequest()) == message
    # Other programs write spaces, names in camel case, and fields that are zero.
    other = json_format.MessageToJson(message, **{WITH_ZEROS: True})
    assert read_message(other.encode(), pb.TxnRequest()) == message


@given(MEMBERS)
@pytest.mark.costly
def test_strings_and_unsigned_numbers_survive(message: pb.Member) -> None:
    assert read_message(write_message(message).encode(), pb.Member()) == message
    assert read_message(json_format.MessageToJson(message).encode(), pb.Member()) == message


SCALARS = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False)
VALUES = st.recursive(
    SCALARS | st.text(), lambda each: st.lists(each) | st.dictionaries(st.text(), each), max_leaves=8
)


@given(VALUES, st.booleans())
@example([-1.5e-07, False, "\U0001f600"], True)
def test_no_beginning_of_valid_json_is_refused(value: object, is_ascii: bool) -> None:
    data = json.dumps({"x": value}, indent=1, ensure_ascii=is_ascii).encode()
    for cut in range(len(data) + 1):
        check_beginning(data[:cut])


@given(st.binary(max_size=40))
def test_random_bytes_raise_nothing_but_a_json_error(data: bytes) -> None:
    with contextlib.suppress(JsonError):
        read_message(data, pb.TxnRequest())


@given(
    st.lists(RANGES, max_size=4), st.lists(st.integers(1, 60), max_size=8), st.sampled_from(["", " ", "\n"])
)
def test_a_stream_of_messages_may_be_split_anywhere(
    messages: list[pb.RangeRequest], cuts: list[int], gap: str
) -> None:
    data = gap.join(write_message(message) for message in messages).encode()
    splitter = JsonSplitter()
    found = []
    for cut in [*cuts, len(data) + 1]:
        piece, data = data[:cut], data[cut:]
        if piece:
            found += [read_message(value, pb.RangeRequest()) for value in splitter.feed(piece)]
    assert list(splitter.feed(b"")) == []
    assert found == messages


@given(st.lists(st.dictionaries(st.text(), VALUES, max_size=3), max_size=3), st.integers(1, 7))
def test_any_json_values_may_be_split_anywhere(values: list[object], piece_bytes: int) -> None:
    text = "\n".join(map(json.dumps, values)).encode()
    splitter = JsonSplitter()
    pieces = [*(text[at : at + piece_bytes] for at in range(0, len(text), piece_bytes)), b""]
    assert [json.loads(value) for piece in pieces for value in splitter.feed(piece)] == values


def test_the_cost_of_reading_pieces_is_linear() -> None:
    def feed(size: int) -> Callable[[], None]:
        def run() -> None:
            splitter = JsonSplitter()
            for piece in (b'{"x":[' + b"{}," * size, b'"' + b"a" * size, *[b"a"] * size, b'"' + b"{" * size):
                assert not list(splitter.feed(piece))

        return run

    assert_linear(feed, 2000)


@pytest.mark.parametrize(
    ("pieces", "text"),
    [
        ([b'{"key":"Zg=="', b""], "the stream ends within a value"),
        ([b'{"key" "Zg=="'], "Expecting ':' delimiter: line 1 column 8"),
        ([b'{"key":"Zg==', b'\n"}'], "Invalid control character at: line 1 column 13"),
        *[([start], "must be a JSON object") for start in (b"x", b"]", b"[", b'"', b"5", b"{} \xff")],
    ],
)
def test_a_stream_reports_an_error_as_soon_as_possible(pieces: list[bytes], text: str) -> None:
    def read_all() -> None:
        splitter = JsonSplitter()
        for piece in pieces:
            for value in splitter.feed(piece):
                read_message(value, pb.RangeRequest())

    with pytest.raises(JsonError, match=text):
        read_all()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{"key":5}', "the field key must be a string in base64"),
        ('{"keys_only":"true"}', "the field keys_only must be true or false"),
        ('{"limit": 1.5}', f"the field limit must be an integer from {-(2**63)} to {2**63 - 1}"),
        ('{"key":null,"key":""}', "duplicate field key"),
        ("[]", "a RangeRequest must be a JSON object"),
        ('{"key":5,\n"x":}', "invalid JSON: Expecting value: line 2 column 5 (char 14)"),
        ('{"x":NaN}', "invalid JSON: NaN is not a number"),
        ('{"x":"\udcff"}', "invalid JSON: a string is not UTF-8"),
        ('{"x":"\\ud83d"}', "invalid JSON: a string has half of a surrogate pair"),
    ],
)
def test_errors_name_their_cause(text: str, expected: str) -> None:
    with pytest.raises(JsonError) as raised:
        read_message(text.encode("utf-8", "surrogateescape"), pb.RangeRequest())
    assert str(raised.value) == expected


def test_depth_is_limited_whether_or_not_the_field_is_known() -> None:
    known = '{"success":[{"request_txn":' * 60 + "{}" + "}]}" * 60
    unknown = '{"x":' + '[{"y":' * 500_000 + "1" + "}]" * 500_000 + "}"
    for text in known, unknown:
        with pytest.raises(JsonError, match="nested too deeply"):
            read_message(text.encode(), pb.TxnRequest(), len(text))


@pytest.mark.parametrize("value", [b"[]", b"{}", b"1.5", b'{"":0}'])
def test_too_many_values_are_refused_before_they_take_memory(value: bytes) -> None:
    data = b'{"x":[%b]}' % b",".join([value] * MAX_VALUES)
    tracemalloc.start()
    try:
        with pytest.raises(JsonError, match="more than 100000 JSON values"):
            read_message(data, pb.TxnRequest())
        assert tracemalloc.get_traced_memory()[1] < len(data)
    finally:
        tracemalloc.stop()


def test_the_largest_transaction_that_is_allowed_has_not_too_many_values() -> None:
    ops = 5000
    read = {"request_range": dict.fromkeys(pb.RangeRequest.DESCRIPTOR.fields_by_name)}
    compare = dict.fromkeys(pb.Compare.DESCRIPTOR.fields_by_name)
    data = json.dumps({"compare": [compare] * ops, "success": [read] * ops, "failure": [read] * ops}).encode()
    assert len(read_message(data, pb.TxnRequest(), RequestLimits(2**21, txn_ops=ops).values).failure) == ops


@given(st.binary(max_size=20), st.sampled_from(["std", "url"]), st.booleans())
def test_bytes_are_read_in_both_alphabets_with_or_without_padding(
    data: bytes, alphabet: str, has_padding: bool
) -> None:
    encode = base64.b64encode if alphabet == "std" else base64.urlsafe_b64encode
    text = encode(data).decode()
    if not has_padding:
        text = text.rstrip("=")
    message = read_message(json.dumps({"key": text}).encode(), pb.RangeRequest())
    assert message.key == data


def test_an_exponent_may_have_more_digits_than_python_reads() -> None:
    zeros = b'{"limit":1e%s1}' % (b"0" * 5000)
    assert read_message(zeros, pb.RangeRequest()).limit == 10
    for sign in (b"", b"-"):
        with pytest.raises(JsonError, match="limit must be an integer"):
            read_message(b'{"limit":1e%s%s}' % (sign, b"9" * 5000), pb.RangeRequest())


def test_a_status_is_escaped() -> None:
    assert json.loads(write_status(3, 'a "b"\n')) == {"code": 3, "error": 'a "b"\n', "message": 'a "b"\n'}
