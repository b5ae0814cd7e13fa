"""The formats of `kvctl export` and `kvctl import`, without a cluster."""

import json

import pytest
import yaml
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from kvnode.pb.kv_pb2 import KeyValue
from kvtest.effort import effort
from kvtools.backup.rollback.spool import Spool
from kvtools.ctl.difference import change, readable
from kvtools.keyfiles.entries import BadFileError, Format, joined
from kvtools.keyfiles.export import Encoder, NestingEncoder
from kvtools.keyfiles.reading import SortedEntries, read_entries

PARTS = [
    *"\n\n\n\r\t \"'\\#:-|{[&*!%?~aé\x85\xa0\u2028\ufeff😀",
    "!!binary ",
    "---",
    "...",
    "no",
    "010",
    "count",
    "kvs",
]
DATA = st.binary() | (st.text() | st.lists(st.sampled_from(PARTS)).map("".join)).map(str.encode)


def written(pairs: dict[bytes, bytes], file_format: Format) -> bytes:
    encoder = Encoder(file_format)
    pieces = [encoder.encode([KeyValue(key=key, value=value)]) for key, value in pairs.items()]
    return b"".join(pieces) + encoder.end()


def read(data: bytes, piece_bytes: int = 5, **options) -> dict[bytes, bytes]:
    pieces = (data[start : start + piece_bytes] for start in range(0, len(data), piece_bytes))
    with Spool(None) as spool:
        entries = SortedEntries(read_entries(pieces, **options), b"", spool, run_bytes=500)
        return {pair.key: pair.value for pair in entries.pairs()}


@pytest.mark.parametrize("file_format", ["json", "yaml"])
@settings(max_examples=effort(1000), deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
@given(
    pairs=st.dictionaries(DATA.filter(bool), DATA),
    encoding=st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"]),
    newline=st.sampled_from(["\n", "\r\n", "\r"]),
    last_newlines=st.integers(0, 3),
    piece_bytes=st.integers(4, 200),
)
@example({b"\xff" * 2000: b"a\n\n b", b"k" * 2000: b"a\n"}, "utf-16", "\r\n", 0, 7)
@pytest.mark.costly
def test_any_bytes_survive_also_an_editor(
    file_format, pairs, encoding, newline, last_newlines, piece_bytes
) -> None:
    data = written(pairs, file_format)
    assert list(read(data, piece_bytes).items()) == sorted(pairs.items())
    saved = newline.join(line.rstrip() for line in data.decode().splitlines()) + newline * last_newlines
    assert read(saved.encode(encoding), piece_bytes) == pairs
    reformatted = json.dumps(json.loads(data)) if file_format == "json" else yaml.dump(yaml.safe_load(data))
    assert read(reformatted.encode(), piece_bytes) == pairs


@pytest.mark.parametrize("file_format", ["json", "yaml"])
def test_an_export_that_is_cut_anywhere_is_refused(file_format: Format) -> None:
    data = written({b"a": b"x\n# end\n", b"b": b"word"}, file_format).rstrip()
    for length in range(len(data)):
        with pytest.raises(BadFileError):
            read(data[:length])


@pytest.mark.parametrize("dump", [json.dumps, yaml.dump])
def test_nested_values_get_keys_of_their_own(dump) -> None:
    data = dump({"db": {"hosts": ["a", {"port": 1}], "tls": True, "tags": [], "more": {}}}).encode()
    assert read(data) == {
        b"db/hosts/0": b"a",
        b"db/hosts/1/port": b"1",
        b"db/tls": b"true",
        b"db/tags": b"[]",
        b"db/more": b"{}",
    }


def test_options_decide_what_the_file_leaves_open() -> None:
    for data in b'{"a": {"b": null}}', b"a:\n  b:":
        assert (read(data, nulls="empty"), read(data, nulls="skip")) == ({b"a/b": b""}, {})
    data = b'[{"key": "a", "value": "eHl6"}]'
    assert (read(data, encoding="text"), read(data, encoding="base64")) == ({b"a": b"eHl6"}, {b"a": b"xyz"})


@pytest.mark.parametrize(
    ("data", "count"),
    [
        (b'[{"key":"a","value":"eHl6"}]', 1),
        (b'{"kvs":[{"key":"YQ==","value":"eHl6"}]}', 1),
        (b'[{"key":"a","flags":0,"value":"eHl6"}]', 0),
    ],
)
def test_records_of_unknown_origin_need_their_encoding(data: bytes, count: int) -> None:
    assert read(data, encoding="base64") == {b"a": b"xyz"}
    if count:
        with pytest.raises(BadFileError, match="Add --encoding text or --encoding base64"):
            read(data)
    else:
        assert read(data) == {b"a": b"xyz"}


def test_a_difference_shows_letters_and_only_what_changes() -> None:
    assert readable("Köln\u202e\x1b\\".encode() + b"\xff") == r"Köln\xe2\x80\xae\x1b\\\xff"
    old = b"".join(b"%d\n" % number for number in range(1, 100))
    lines = change(old, old.replace(b"50", b"x")).split("\n    ")
    assert lines == ["", "@@ -48,5 +48,5 @@", " 48", " 49", "-50", "+x", " 51", " 52"]
    assert change(old, old[:-1]).endswith("-99\n    +99 (no line break)")
    assert change(b"a" * 99 + b"1", b"a" * 99 + b"2") == f" ...{'a' * 40}1 -> ...{'a' * 40}2"


def test_yaml_is_written_for_people() -> None:
    pairs = {b"a/b": b"word", b"no": b"010", b"j": b'{"a": 1}', b"t": b"x\n y\n", b"b": b"\xff"}
    assert (
        written(pairs, "yaml").partition(b"\n")[2]
        == b'a/b: word\n"no": "010"\nj: \'{"a": 1}\'\nt: |\n  x\n   y\nb: !!binary /w==\n# end\n'
    )


@pytest.mark.parametrize(
    ("data", "pairs"),
    [
        (
            b"---\n010: no\nv: 1.10 # why\nt: 1:30\nn: '~'\n---\n",
            {b"010": b"no", b"v": b"1.10", b"t": b"1:30", b"n": b"~"},
        ),
        (
            b'{"count": 1.10, "header": true, "e": -1E+400}',
            {b"count": b"1.10", b"header": b"true", b"e": b"-1E+400"},
        ),
        (b'{"count":2.0,"kvs":[{"key":"YQ=="},{"key":"/w==","value":"Yg=="}]}', {b"a": b"", b"\xff": b"b"}),
        (b'{"header":{"revision":1}}', {}),
        (b'{"header":{"revision":1},"a":2}', {b"header/revision": b"1", b"a": b"2"}),
        (b'{"header":{"title":"x"}}', {b"header/title": b"x"}),
        (b"a: x\n\t\n\t# why\nb:\tx\ty\t# why\nc:\n-\t'z'\t\n", {b"a": b"x", b"b": b"x\ty", b"c/0": b"z"}),
        (b"a: |\t\n  \tmake\n  \t\n  x\n\t\nb: {\n\tc: 1}", {b"a": b"\tmake\n\t\nx\n", b"b/c": b"1"}),
        (
            b"a: &a {x: {y: 1}, z: &z 2}\nb:\n  x: *z\n  <<: [*a, {z: 3}]",
            {b"a/x/y": b"1", b"a/z": b"2", b"b/x": b"2", b"b/z": b"2"},
        ),
        (
            b'[\n\t{"key":"a/","flags":0,"value":""},{"key":"a","flags":0.0,"value":"/w=="}]',
            {b"a/": b"", b"a": b"\xff"},
        ),
    ],
)
def test_values_stay_as_they_were_typed(data: bytes, pairs: dict[bytes, bytes]) -> None:
    assert read(data) == pairs


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"\xef\xbb\xbf\n", "1: the file is empty"),
        (b"# a\n", "1: the file has only comments"),
        (b"a b", "1: expected lines like"),
        (b"a: 1\nb: 2\nc: 3\na: 4", "4: the key 'a' is already on line 1"),
        (b"a: 1\nb: caf\xe9\n", "2: this is not valid UTF-8"),
        (b"a: 1\nb: \x1a", "2: YAML allows"),
        ("a: one\x85  two".encode(), "1: YAML allows"),
        (b"a: 1\nb: #fff", "2: the value is missing"),
        (b"a: 1\nb: !x y", "2: the tag '!x'"),
        (b"a: 1\nb: *x", "2: no anchor &x"),
        (b"a: &x\n  b: *x", "2: no anchor &x"),
        (b"a/b: 1\na:\n  b: 2", "3: the key 'a/b' is already on line 1"),
        (b"a:\n  b: 1\n  b: 2", "3: the key 'b' is already on line 2"),
        (b"a: {{ name }}", "1: a key must be text"),
        (b"a:\n\tb: 2", "2: .* indented with a tab"),
        (b"a:\n  b: 1\n \tc: 2", "3: .* indented with a tab"),
        (b'a:\t"\\UFFFFFFFF"', "1: invalid YAML"),
        pytest.param(b"a: " + b"[" * 500, "1: .* too deeply", id="deep-yaml"),
        pytest.param(b'{"a":' * 500, "1: .* too deeply", id="deep-json"),
        pytest.param(
            b"a: [&0 x" + b"".join(b", &%d [*%d, *%d]" % (n + 1, n, n) for n in range(60)) + b"]",
            "1: the aliases stand for",
            id="doubling-aliases",
        ),
        (b"a: 1\nb: c: d", "2: invalid YAML"),
        (b"a: 1\nb: !!binary a", "2: invalid base64"),
        (b"a: 1\n---\nb: 2", "3: a second document"),
        (b'{\n"": "a"}', "2: a key can't be empty"),
        (b'{\n"a": null}', "2: .* is null"),
        (b'[{"key":"color","value":"red"}]', "1: .* --encoding text"),
        (b'{"kvs":[{"key":"name","value":"red"}]}', "1: .* --encoding text"),
        (b'[{"key":"port","flags":0,"value":8080}]', "1: .* must be a string"),
        (b'{\n"a": 010}', "2: invalid JSON"),
        (b'{\n"a": "\\ud800"}', "2: .* surrogate"),
        (b'{\n"a": "b"', "2: .* found the end of the file"),
        (b'{\n"a": "b",}', "2: JSON allows no comma"),
        (b"{}\n{}", "2: .* expected the end of the file"),
        (b'{"kvs":[{"key":"YQ=="}]}', "1: .* --keys-only"),
        (b'{"kvs":[{"key":"YQ==","value":""}],\n"more":true}', "2: .* not the whole range"),
        (b'{"header":{"revision":1},"count":3}', "1: .* not the whole range"),
        (b'{"kvs":[\n{"key":"YQ==","lease":7}]}', "2: 'a' would lose its lease"),
        (b'[\n{"key":"a","flags":7,"value":""}]', "2: 'a' would lose its flags"),
        (b'[{"key":"a","ttl":7,"value":""}]', "1: unknown field 'ttl'"),
        (b'[{"key":"a","key":"b","value":""}]', "1: .* same field twice"),
        (b'[{"key":"YQ==","version":1,"value":""}]', "1: a list must have"),
    ],
)
def test_an_error_names_the_line_and_the_cause(data: bytes, error: str) -> None:
    for piece_bytes in 4, 1000:
        with pytest.raises(BadFileError, match=f"^line {error}"):
            read(data, piece_bytes)


NAMES = st.sampled_from([b"", b"0", b"1", b"a", b"kvs", b"header", b"revision", b"<<", b"\xff", b"x" * 300])


@given(st.dictionaries(st.lists(NAMES, max_size=4).map(b"/".join), DATA | st.sampled_from([b"1.5", b"[]"])))
@example({b"a": b"", b"a/b": b"", b"/c": b"", b"kvs/0": b"", b"l/0/0": b"x\ny\n", b"l/1/k": b"x\n\ny"})
@example({b"header/revision": b"1"})
@example({b"kvs": b"[]"})
@example({b"count": b"0", b"kvs": b"[]", b"z/kvs": b"[]"})
def test_a_nested_export_gives_the_same_keys(values: dict[bytes, bytes]) -> None:
    for file_format, prefix in ("json", b"p/"), ("yaml", b"p/"), ("yaml", b""):
        pairs = {prefix + name: value for name, value in values.items()}
        encoder = NestingEncoder(file_format, prefix)
        encoder.encode(KeyValue(key=key, value=value) for key, value in pairs.items())
        entries = read_entries(iter([encoder.end()]), file_format, nulls="skip")
        assert {joined(prefix, key) if prefix else key: value for key, _, value in entries} == pairs


def test_the_option_for_nulls_covers_each_null_of_yaml() -> None:
    data = b"null: 'null'\na: null\nb: ~\nc:"
    assert read(data, nulls="skip") == {b"null": b"null"}
    assert read(data, nulls="empty") == {b"null": b"null", b"a": b"", b"b": b"", b"c": b""}
    assert read(data, nulls="text") == dict.fromkeys([b"null", b"a", b"b", b"c"], b"null")


def test_options_mean_the_same_for_yaml() -> None:
    for null in b"null", b"~", b"NULL":
        with pytest.raises(BadFileError, match=r"line 1: the value is missing or null.*--nulls"):
            read(b"password: " + null)
    assert read(b"- key: a\n  value: blue", encoding="text") == {b"a": b"blue"}
    assert read(b"- {key: a, flags: 1, value: eA==}", ignores_metadata=True) == {b"a": b"x"}


@pytest.mark.parametrize(("data", "name"), [(b"[db]\na = 1", "TOML"), (b"# x\nA=1", "env"), (b"<a/>", "XML")])
def test_another_format_is_named(data: bytes, name: str) -> None:
    with pytest.raises(BadFileError, match=f"{name}.* only YAML and JSON"):
        list(read_entries(iter([data])))


@pytest.mark.parametrize(
    "line", [b"NOTE=closed: Sunday", b'export NOTE="a: b"', b"PATH=/bin:", b'note = "a: b"', b"A={b: c}"]
)
@pytest.mark.parametrize("piece_bytes", [4, 1000])
def test_an_assignment_that_is_valid_yaml_is_read_only_on_request(line: bytes, piece_bytes: int) -> None:
    data = b"# the shop's settings\n\n" + line
    pieces = [data[at : at + piece_bytes] for at in range(0, len(data), piece_bytes)]
    with pytest.raises(BadFileError, match=r"only YAML and JSON.*--format yaml") as caught:
        list(read_entries(iter(pieces)))
    assert caught.value.line == 3
    assert len(list(read_entries(iter(pieces), "yaml", nulls="empty"))) == 1


@pytest.mark.parametrize("line", [b"a: b=c", b'"a=b": c', b"/logs/day=1: c", b"---\na=b: c"])
def test_yaml_may_have_an_equals_sign(line: bytes) -> None:
    assert len(list(read_entries(iter([line])))) == 1


LONG = "x" * 100_000
ZEROS = ",".join("0" * 50_000)


@pytest.mark.parametrize(
    "text",
    [
        f"a: &a {LONG}\nb: &b [{','.join(['*a'] * 250)}]\nc: [{','.join(['*b'] * 200)}]",
        f'{{"{LONG}": [{ZEROS}]}}',
        f'{{"header": {{"{LONG}": [{ZEROS}]}}}}',
        f'{{"count": {{"{LONG}": [{ZEROS}]}}}}',
    ],
    ids=["aliases", "name", "header", "count"],
)
def test_a_small_file_that_stands_for_gigabytes_is_refused_while_it_is_read(text: str) -> None:
    sizes = []
    with pytest.raises(BadFileError, match="more than 64 MiB plus 100 times"):
        sizes.extend(len(key) + len(value) for key, _, value in read_entries(iter([text.encode()])))
    assert 64 << 20 < sum(sizes) < 90 << 20


def test_a_large_file_and_large_fields_with_the_names_of_etcdctl_are_read_whole() -> None:
    pieces = [b"{", *(b'"%d": "%b",' % (number, bytes(LONG, "ascii")) for number in range(800)), b'"a": 1}']
    pieces[:2] = [pieces[0] + pieces[1]]
    assert sum(1 for _ in read_entries(iter(pieces))) == 801
    for name in b"header", b"count", b"a":
        assert len(read(b'{"%b": [%b], "z": 1}' % (name, b",".join([b"0"] * 20)))) == 21
