"""Parsing of endpoints."""

import pytest
from kvclient import Client
from kvclient._transport.endpoints import Endpoint, parse_endpoint, parse_endpoints
from kvtest.commands import call_kvctl, run_kvctl


@pytest.mark.parametrize(
    ("text", "has_tls", "target", "is_secure"),
    [
        pytest.param("http://h:1", False, "h:1", False, id="http"),
        pytest.param("https://h:1", False, "h:1", True, id="https"),
        pytest.param("http://h:1", True, "h:1", False, id="http-stays-plain-with-tls-files"),
        pytest.param("h:1", False, "h:1", False, id="no-scheme-is-plain"),
        pytest.param("h:1", True, "h:1", True, id="no-scheme-is-secure-with-tls-files"),
        pytest.param("http://[::1]:2379/", False, "[::1]:2379", False, id="ipv6-and-final-slash"),
        pytest.param("unix:///run/kv.sock", False, "unix:/run/kv.sock", False, id="socket"),
        pytest.param("unix:///run/kv@1.sock", False, "unix:/run/kv@1.sock", False, id="socket-with-at"),
    ],
)
def test_endpoints_define_address_and_tls(text: str, has_tls: bool, target: str, is_secure: bool) -> None:
    assert parse_endpoint(text, has_tls=has_tls) == Endpoint(text, target, is_secure)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        pytest.param("ftp://h:1", "unknown scheme 'ftp'", id="scheme"),
        pytest.param("http://h", "must end in host:port", id="no-port"),
        pytest.param("http://h:x", "must end in host:port", id="port-not-a-number"),
        pytest.param("http://h:99999", "must end in host:port", id="port-too-large"),
        pytest.param("http://:2379", "must end in host:port", id="no-host"),
        pytest.param("http://h:1/path", "must not have a path", id="path"),
    ],
)
def test_an_invalid_endpoint_is_refused_with_the_reason(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        parse_endpoint(text, has_tls=False)


def test_duplicate_and_empty_endpoints_are_dropped() -> None:
    parsed = parse_endpoints(["h:1", " h:1 ", "", "g:2"], has_tls=False)
    assert [endpoint.target for endpoint in parsed] == ["h:1", "g:2"]


def test_a_list_without_endpoints_is_an_error() -> None:
    with pytest.raises(ValueError, match="at least one endpoint"):
        parse_endpoints([" "], has_tls=False)


@pytest.mark.parametrize(
    "url",
    [
        "http://shop:sesame@127.0.0.1:1",
        "shop:sesame@127.0.0.1:1",
        "redis://:sesame@127.0.0.1/0",
        "http://shop:sesame/a@sesame@127.0.0.1:1",
        "http://127.0.0.1:1,http://shop:sesame,sesame@127.0.0.1:1",
    ],
)
def test_a_login_in_a_url_is_refused_and_not_shown(url: str) -> None:
    with pytest.raises(ValueError, match="credentials=") as caught:
        Client(url)
    assert "sesame" not in str(caught.value)
    here = ["127.0.0.1:1"]
    for done in (
        call_kvctl([url], "get", "a"),
        call_kvctl([url], "endpoint", "health"),
        call_kvctl(here, "make-mirror", url),
        call_kvctl(here, "migrate", "--from", url),
    ):
        assert done.code
        assert "--user" in done.error_text
        assert "sesame" not in done.text + done.error_text


def test_debugging_shows_no_login_from_a_url() -> None:
    done = run_kvctl(["http://shop:sesame@127.0.0.1:1"], "--debug", "get", "a")
    assert "--user" in done.error_text
    assert "sesame" not in done.error_text
