"""While a CA is replaced, the operator finds the same certificates in ca.crt as a member does."""

import base64
from collections.abc import Callable

import pytest
from kvoperator.cluster.observe_tls import authorities_in
from kvtest.pki import Issued, authority


@pytest.mark.parametrize(
    "save",
    [
        pytest.param(lambda ca: ca.pem + b"#" + authority("retired").pem, id="another one commented out"),
        pytest.param(lambda ca: ca.pem.replace(b"\n", b"\r\n"), id="CRLF"),
        pytest.param(lambda ca: ca.pem.decode().encode("utf-8-sig"), id="byte order mark"),
        pytest.param(lambda ca: ca.der, id="DER"),
    ],
)
def test_exactly_the_trusted_ca_is_found(save: Callable[[Issued], bytes]) -> None:
    ca = authority()
    assert authorities_in(base64.b64encode(save(ca)).decode()) == ca.pem.decode()
