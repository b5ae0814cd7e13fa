"""Where HTTP/1.1 requests begin and end, however their bytes arrive."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kvnode.rpc.http1 import BadRequestError, Http1, Request

POST = b"POST /p HTTP/1.1\r\nHost: x\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
#: Java's client and `curl --http2` send this, and go on with HTTP/1.1.
H2C = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AA\r\n"
BODIES = {
    b"GET /p HTTP/1.0\n\n": b"",
    b"custom /p HTTP/1.1\r\nHost: x\r\n\r\n": b"",
    POST + b"Content-Length: 5\r\n\r\na\r\n\r\n": b"a\r\n\r\n",
    POST + CHUNKED + b"4;a=b\r\n\r\n\r\n\r\n1\r\nb\r\n0\r\n\r\n": b"\r\n\r\nb",
    POST + CHUNKED + b"1\r\na\r\n0\r\nTrailer: 1\r\n\r\n": b"a",
    POST + H2C + b"Content-Length: 2\r\n\r\n{}": b"{}",
    POST + H2C + CHUNKED + b"2\r\n{}\r\n0\r\n\r\n": b"{}",
}


def bodies_in(data: bytes, piece_bytes: int) -> list[bytes]:
    http, bodies = Http1(), []
    for at in range(0, len(data), piece_bytes):
        http.unread += data[at : at + piece_bytes]
        while (event := http.next_event()) is not None:
            if isinstance(event, Request):
                assert event.target == b"/p"
                body = b""
            elif event:
                body += event
            else:
                bodies.append(body)
                http.start_next()
    return bodies


@given(st.lists(st.sampled_from(list(BODIES)), max_size=4), st.integers(1, 7) | st.integers(1, 500))
def test_requests_may_follow_each_other_and_be_split_anywhere(requests: list[bytes], size: int) -> None:
    assert bodies_in(b"".join(requests), size) == [BODIES[request] for request in requests]


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"\x16\x03\x01", 400),
        (b"GET\r\n\r\n", 400),
        (b"GET /p\r\n\r\n", 400),
        (b"GET /p HTTP/1.1\r\n\r\n", 400),
        (b"GET /\xff HTTP/1.0\r\n\r\n", 400),
        (POST + b"Host: y\r\n\r\n", 400),
        (POST + b"Name : value\r\n\r\n", 400),
        (POST + b"A: b\r\r\nContent-Length: 1\r\n\r\n", 400),
        (POST + b"Content-Length: -1\r\n\r\n", 400),
        (POST + b"Content-Length: " + b"0" * 5000 + b"\r\n\r\n", 400),
        (POST + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\n", 400),
        (POST + b"Content-Length: 1\r\n" + CHUNKED, 400),
        (POST + H2C + b"Content-Length: 1\r\n" + CHUNKED, 400),
        (POST + CHUNKED + b"z\r\n", 400),
        (POST + b"Transfer-Encoding: gzip, chunked\r\n\r\n", 501),
        (POST + b"a:\r\n" * 5000, 431),
        (POST + CHUNKED + b"0\r\nTrailer: " + b"a" * 30_000, 431),
    ],
    ids=lambda value: str(value)[-40:],
)
def test_a_malformed_request_is_refused(data: bytes, status: int) -> None:
    with pytest.raises(BadRequestError, match=str(status)):
        bodies_in(data, 1000)


def test_a_header_cannot_split_an_answer() -> None:
    with pytest.raises(ValueError, match="line break"):
        Http1().head(301, b"Moved", [("Location", "/\r\nSet-Cookie: a")])
