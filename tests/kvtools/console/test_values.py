"""How values are shown, masked and compared."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kvtest.kubernetes_samples import recorded
from kvtools.console.differences import compare
from kvtools.console.documents import syntax_error
from kvtools.console.kubernetes import decode
from kvtools.console.values import View, show

STORED = recorded()
POD = STORED["/registry/pods/shop/checkout-0"]
SECRET = STORED["/registry/secrets/shop/database"]


def field(number: int, content: bytes) -> bytes:
    return bytes([number << 3 | 2, len(content)]) + content


def envelope(version: bytes, kind: bytes, raw: bytes) -> bytes:
    return b"k8s\0" + field(1, field(1, version) + field(2, kind)) + field(2, raw)


@pytest.mark.parametrize(
    ("value", "forms"),
    [
        (b"", "text hex"),
        (b"[1, 2]", "json yaml text hex"),
        (b"{broken", "text hex"),
        (b"a: 1\nb: 2\n", "yaml text hex"),
        (b"\xff\x00", "hex"),
        (b'{"apiVersion": "example.test/v1", "kind": "Widget"}', "yaml json text hex"),
        (b"k8s:enc:aescbc:v1:key:\xff", "hex"),
        pytest.param(POD, "yaml json hex", id="pod"),
        pytest.param(POD[:200], "hex", id="cut pod"),
        pytest.param(b"[" * 500 + b"]" * 500, "text hex", id="deep"),
    ],
)
def test_the_best_form_comes_first(value: bytes, forms: str) -> None:
    assert show(b"key", value, View())["forms"] == forms.split()


def test_json_is_indented_without_changing_it() -> None:
    shown = show(b"key", rb'{"a":1.10,"a":[18446744073709551617,{}],"s":"\",{"}', View())["text"]
    assert shown == '{\n  "a": 1.10,\n  "a": [\n    18446744073709551617,\n    {}\n  ],\n  "s": "\\",{"\n}'


@pytest.mark.parametrize("start", ["", '"apiVersion":"v1","kind":"Widget",'])
def test_no_form_changes_a_number_or_drops_a_name(start: str) -> None:
    numbers = ["1.10", "1e400", "-0", "1E+2", "0.1234567890123456789012", "9" * 5000]
    value = ("{" + start + "".join(f'"n":{each},' for each in numbers) + '"s":"1e3"}').encode()
    assert show(b"key", value, View("yaml"))["text"].endswith(
        "".join(f"n: {each}\n" for each in numbers) + "s: '1e3'\n"
    )
    assert "".join(show(b"key", value, View("json"))["text"].split()) == value.decode()


@pytest.mark.parametrize(
    ("language", "text", "place"),
    [
        ("json", '\ufeff{"a": 1e400}\r\n', ""),
        ("json", '{\n"a" 1}', "Line 2, column 5"),
        ("json", '["NaN",\nNaN]', "Line 2, column 1"),
        ("yaml", "a: &x !Own 1\r\nb: *x\r\n---\r\n- c", ""),
        ("yaml", "a: 1\nb: c: d", "Line 2, column 5"),
        ("yaml", "a: *x", "Line 1, column 4"),
        pytest.param("yaml", "[" * 200, "It is nested too deeply to check", id="deep"),
        ("plain", "{", ""),
    ],
)
def test_a_syntax_error_has_a_place(language: str, text: str, place: str) -> None:
    assert syntax_error(text, language).partition(":")[0] == place


@pytest.mark.parametrize(
    ("old", "new", "added"),
    [
        (b'{"a":1}', b'{"a": 1}', '+{"a": 1}'),
        (b'{"a":1.10}', b'{"a":1.1}', '+  "a": 1.1'),
        (b"[\n1]", b"[\r\n1]", "+[\r"),
        (b"a", b"a\n", "+"),
        pytest.param(b"x" * 4000 + b"a", b"x" * 4000 + b"b", "+b", id="long line"),
    ],
)
def test_the_difference_before_saving_shows_small_changes(old: bytes, new: bytes, added: str) -> None:
    assert added in compare(b"key", old, new, reveals=False, is_exact=True)["lines"]


def test_a_long_value_is_cut_until_all_is_asked_for() -> None:
    for value in (b"x" * 300_000, b"\xff" * 50_000):
        cut, whole = (show(b"key", value, View(is_whole=is_whole)) for is_whole in (False, True))
        assert (cut["is_cut"], whole["is_cut"], whole["text"].startswith(cut["text"])) == (True, False, True)


def test_json_inside_an_object_keeps_its_numbers() -> None:
    value = envelope(b"apps/v1", b"ControllerRevision", field(2, field(1, b'{"a":1.10,"b":0.5}')))
    assert "a: 1.10\n  b: 0.5\n" in show(b"key", value, View("yaml"))["text"]


def test_unknown_kinds_and_fields_keep_their_numbers() -> None:
    raw = field(1, field(1, b"web")) + b"\x78\x07"
    assert decode(envelope(b"example.test/v1", b"Build", raw)) == {
        "apiVersion": "example.test/v1",
        "kind": "Build",
        "1": {"1": "web"},
        "15": 7,
    }
    assert decode(envelope(b"v1", b"Pod", raw)) == {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "web"},
        "15": 7,
    }


@given(st.integers(0, len(POD) - 1), st.binary(min_size=1, max_size=3))
def test_a_damaged_object_is_still_shown(position: int, damage: bytes) -> None:
    assert show(b"key", POD[:position] + damage + POD[position + len(damage) :], View("json"))["text"]


@pytest.mark.parametrize(
    ("key", "value"),
    [
        pytest.param(b"/other-prefix/x", SECRET, id="protobuf"),
        pytest.param(b"/other-prefix/x", SECRET[:-9], id="damaged"),
        pytest.param(b"/registry/secrets/a/b", b"only-a-sample", id="by its place"),
        pytest.param(b"x", b"apiVersion: v1\r\nkind: Secret\r\nstringData: {a: only-a-sample}", id="yaml"),
        pytest.param(
            b"x",
            b'{"apiVersion":"v1","kind":"Secret","metadata":{"annotations":{"applied":"only-a-sample"}}}',
            id="annotation",
        ),
        pytest.param(
            b"x",
            b'{"apiVersion":"v1","kind":"Secret","metadata":{"annotations":{"a":"only-a"}},'
            b'"metadata":{"annotations":{"a":"only-a"},"annotations":{}}}',
            id="repeated names",
        ),
    ],
)
def test_no_form_gives_away_a_secret(key: bytes, value: bytes) -> None:
    def has_secret(shown: object) -> bool:
        return any(form in str(shown) for form in ("only-a", "b25seS1h", "6f 6e 6c", "6e 6c 79", "a-sample"))

    for form in ("", "yaml", "json", "text", "hex"):
        assert not has_secret(show(key, value, View(form)))
    assert not has_secret(compare(key, value, b"only-a-sample, edited", reveals=False))
    assert has_secret(show(key, value, View(reveals=True)))


def test_a_difference_has_context_and_a_bounded_size() -> None:
    old = [str(number) for number in range(5000)]
    new = [*old[:2500], "new", *old[2501:]]
    before, after = ("\n".join(lines).encode() for lines in (old, new))
    lines = compare(b"key", before, after, reveals=False)["lines"]
    assert lines == [" 2497", " 2498", " 2499", "-2500", "+new", " 2501", " 2502", " 2503"]
    everything = compare(b"key", before, before.replace(b"\n", b"!\n"), reveals=False)
    assert (len(everything["lines"]), everything["is_cut"]) == (2000, True)


def test_changes_that_are_far_apart_are_all_shown() -> None:
    old = [str(number) for number in range(9000)]
    new = ["first", *old[:1499], *old[1500:5000], "middle", *old[5000:-1], "last"]
    found = compare(b"key", "\n".join(old).encode(), "\n".join(new).encode(), reveals=False)
    changed = [line for line in found["lines"] if line and line[0] != " "]
    assert (changed, found["is_cut"]) == (["+first", "-1499", "+middle", "-8999", "+last"], False)
