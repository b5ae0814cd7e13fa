"""Which certificates and files a member accepts.  ``kvtest.setups`` compares the cases with etcd."""

import os
import ssl
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from kvnode.config.settings import TlsConfig
from kvnode.net.tls import failures, openssl
from kvnode.net.tls.contexts import CertificateCheck, CertificateError, ReloadingContext, client_context
from kvnode.net.tls.stream import TlsStream
from kvtest.certificate_cases import CASES, HERE, Case, Files, files
from kvtest.pki import authority, common_names, edited, hosts, issue, key_usage, revocation_list

BY_NAME = {case.name: case for case in CASES}
#: Without the callbacks, OpenSSL may refuse these; that depends on its version.
NEED_CALLBACKS = {
    *("for any usage", "sent CA for any usage", "trusted CA for any usage", "ca as leaf"),
    *("key only for key_encipherment", "key only for content_commitment"),
    *("Netscape server", "Netscape client"),
    *("old and new ca with one name", "ca renewed with another serial", "wrong key identifier"),
}


class End:
    """The transport below a stream, and the protocol above it."""

    def __init__(self, context: ssl.SSLContext, host: str | None = None) -> None:
        self.sent = b""
        self.is_open = False
        self.stream = TlsStream(self, context, host)
        self.stream.connection_made(self)

    def connection_made(self, _: object) -> None:
        self.is_open = True

    def write(self, data: bytes) -> None:
        self.sent += data

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return ("192.0.2.1", 2380)

    def close(self) -> None:
        self.is_open = False

    def connection_lost(self, _: object) -> None:
        pass


def connect(client: ssl.SSLContext, server: ssl.SSLContext, host: str = "127.0.0.1") -> tuple[End, End]:
    return shake_hands((End(client, host), End(server)))


def shake_hands(ends: tuple[End, End]) -> tuple[End, End]:
    while any(end.sent for end in ends):
        for sender, receiver in ends, ends[::-1]:
            data, sender.sent = sender.sent, b""
            if data:
                receiver.stream.data_received(data)
    for end in ends:
        end.stream.connection_lost(None)
    return ends


def config_of(given: Files, folder: Path) -> TlsConfig:
    contents = {"ca": given.trusted, "crt": given.chain, "key": given.key, "other": given.other}
    for name, content in (contents | {"crl": given.revoked or b""}).items():
        (folder / name).write_bytes(content)
    return TlsConfig(
        cert_file=folder / "crt",
        key_file=folder / "key",
        trusted_ca_file=folder / "ca",
        crl_file=None if given.revoked is None else folder / "crl",
        allowed_common_names=(given.allowed_cn,) if given.allowed_cn else (),
        allowed_hostnames=(given.allowed_hostname,) if given.allowed_hostname else (),
    )


def other_side(protocol: int, folder: Path, version: ssl.TLSVersion) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.maximum_version = version
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_cert_chain(folder / "other")
    return context


def accepts(
    given: Files, folder: Path, version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3
) -> tuple[bool, bool]:
    """Return whether a member accepts the other side as a caller, and as a server."""
    config = config_of(given, folder)
    check = CertificateCheck(config)
    _, server = connect(
        other_side(ssl.PROTOCOL_TLS_CLIENT, folder, version), ReloadingContext(config).context
    )
    client, _ = connect(
        client_context(config), other_side(ssl.PROTOCOL_TLS_SERVER, folder, version), given.host
    )
    return server.is_open and not check.refusal(server.stream.get_extra_info("peercert")), client.is_open


@pytest.fixture(autouse=True)
def _nothing_logged_yet() -> None:
    failures._intervals.clear()


@pytest.fixture(params=["usual", "hides OpenSSL"])
def python(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Makes this Python look like one of that kind."""
    if request.param == "hides OpenSSL":
        monkeypatch.setitem(openssl._FUNCTIONS, "not_exported", (None,))
    elif request.param == "not tested":
        monkeypatch.setattr(openssl, "_TESTED_PYTHONS", ())
    openssl._library.cache_clear()
    yield request.param
    openssl._library.cache_clear()


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
@pytest.mark.costly
async def test_a_member_accepts_what_etcd_accepts(
    case: Case, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    if case.accepts is None:
        with pytest.raises(CertificateError, match=str(tmp_path)):
            accepts(case.make(), tmp_path)
        return
    assert accepts(case.make(), tmp_path) == case.accepts
    assert case.accepts[1] or "failed handshake with peer" in caplog.messages


@pytest.mark.parametrize(
    "name", ["issuing CA trusted", "for any usage", "only for servers", "intermediate CA revoked"]
)
async def test_tls_1_2_has_the_same_rules(name: str, tmp_path: Path) -> None:
    assert accepts(BY_NAME[name].make(), tmp_path, ssl.TLSVersion.TLSv1_2) == BY_NAME[name].accepts


@pytest.mark.parametrize("case", [case for case in CASES if case.accepts], ids=lambda case: case.name)
@pytest.mark.parametrize("python", ["hides OpenSSL"], indirect=True)
@pytest.mark.costly
async def test_without_the_functions_of_openssl_nothing_more_is_accepted(
    python: str, case: Case, tmp_path: Path
) -> None:
    found = accepts(case.make(), tmp_path)
    assert found == case.accepts or (case.name in NEED_CALLBACKS and all(case.accepts))


@pytest.mark.parametrize("python", ["hides OpenSSL", "not tested"], indirect=True)
async def test_a_member_says_once_that_it_accepts_less(
    python: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    assert accepts(BY_NAME["for any usage"].make(), tmp_path) == (False, False)
    (warning,) = (r for r in caplog.records if "refuses some certificates that etcd accepts" in r.message)
    assert python in vars(warning)["error"]


@pytest.mark.parametrize(("intermediates", "is_accepted"), [(10, True), (11, False)])
async def test_the_length_of_a_chain_is_limited(
    python: str, intermediates: int, is_accepted: bool, tmp_path: Path
) -> None:
    cas = [authority()]
    for number in range(intermediates):
        cas.append(authority(f"CA {number}", cas[-1]))
    given = files(issue("member", cas[-1], HERE), cas[:1], *cas[1:])
    assert accepts(given, tmp_path) == (is_accepted, is_accepted)


async def test_an_issuer_without_basic_constraints_is_named(
    python: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    accepts(BY_NAME["trusted issuer without basic constraints"].make(), tmp_path)
    reason = "it has no basic constraints (subject /CN=issuer)"
    assert [r.message for r in caplog.records if reason in vars(r).get("error", "")] == [
        "rejected connection on client endpoint",
        "failed handshake with peer",
    ]


async def test_an_old_root_without_basic_constraints_may_have_signed_itself_with_sha_1(
    tmp_path: Path,
) -> None:
    root = issue("root", None, key_usage("key_cert_sign"), key=rsa.generate_private_key(65537, 2048))
    root = edited(root, root, lambda fields: fields, is_sha1=True)
    assert accepts(files(issue("member", root, HERE), [root]), tmp_path) == (True, True)


def offer_session(client: ssl.SSLContext, earlier: End) -> None:
    session = earlier.stream.get_extra_info("ssl_object").session
    client.wrap_bio = partial(client.wrap_bio, session=session)


async def test_a_client_that_offers_a_session_is_checked_against_the_current_ca(
    python: str, tmp_path: Path
) -> None:
    server = ReloadingContext(config_of(BY_NAME["root trusted"].make(), tmp_path)).context
    client = other_side(ssl.PROTOCOL_TLS_CLIENT, tmp_path, ssl.TLSVersion.TLSv1_2)
    kept = []  # OpenSSL forgets the session of a connection that is dropped
    for _ in range(3):
        kept.append(connect(client, server))
        assert all(end.is_open for end in kept[-1])
        offer_session(client, kept[-1][0])
    (tmp_path / "ca").write_bytes(authority("another root").pem)
    assert not connect(client, server)[1].is_open


@pytest.mark.parametrize("python", ["hides OpenSSL"], indirect=True)
async def test_a_session_that_is_resumed_all_the_same_is_refused(python: str, tmp_path: Path) -> None:
    server = ReloadingContext(config_of(BY_NAME["root trusted"].make(), tmp_path)).context
    client = other_side(ssl.PROTOCOL_TLS_CLIENT, tmp_path, ssl.TLSVersion.TLSv1_2)
    accepted_earlier = End(server)
    first = connect(client, server)
    offer_session(client, first[0])
    shake_hands((End(client, "127.0.0.1"), accepted_earlier))
    assert accepted_earlier.stream.get_extra_info("ssl_object").session_reused
    assert not accepted_earlier.is_open


@pytest.mark.parametrize(
    ("name", "host", "is_accepted"),
    [
        ("*.etcd", "etcd-0.etcd", True),
        ("*.kv.test", "my_member.kv.test", True),
        ("a.kv.test", "a.kv.test.", True),
        ("a.kv.test.", "a.kv.test.", True),
        ("a.kv.test.", "a.kv.test", False),
        ("*.kv.test.", "a.kv.test", False),
        ("fe80::1", "fe80::1%eth0", True),
        ("*.etcd", "a.b.etcd", False),
        ("a.kv.test", "member", False),
        ("*.0.0.1", "127.0.0.1", False),
    ],
)
async def test_a_peer_needs_a_certificate_for_the_host_in_its_url(
    name: str, host: str, is_accepted: bool, tmp_path: Path
) -> None:
    root = authority()
    assert accepts(files(issue("member", root, hosts(name)), [root], host=host), tmp_path)[1] is is_accepted


@pytest.mark.parametrize("name", ["a.kv.test", "*.kv.test"])
async def test_a_common_name_stands_for_no_host(name: str, tmp_path: Path) -> None:
    root = authority()
    assert not accepts(files(issue(common_names(name), root), [root], host="a.kv.test"), tmp_path)[1]


async def test_a_python_without_memfd_create_reads_all_forms_of_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    assert accepts(BY_NAME["files with CRLF"].make(), tmp_path) == (True, True)


async def test_a_leaf_s_serial_number_does_not_revoke_a_ca_with_the_same(tmp_path: Path) -> None:
    root = authority()
    issuing = authority("issuing", root, serial=0x1000)
    revoked = revocation_list(issuing, [issue("first", issuing, serial=0x1000)])
    given = files(issue("second", issuing, HERE), [root], issuing, revoked=revoked)
    assert accepts(given, tmp_path) == (True, True)


async def test_allowed_names_apply_to_servers_beside_separate_client_certificates(tmp_path: Path) -> None:
    root = authority()
    caller = issue("caller", root)
    (tmp_path / "caller").write_bytes(caller.pem + caller.key_pem())
    config = config_of(files(issue("server", root, HERE), [root], allowed_cn="caller"), tmp_path)
    config = replace(config, client_cert_file=tmp_path / "caller", client_key_file=tmp_path / "caller")
    assert not connect(client_context(config), ReloadingContext(config).context)[0].is_open
    config = replace(config, allowed_common_names=("caller", "server"))
    assert all(end.is_open for end in connect(client_context(config), ReloadingContext(config).context))


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("foreign root", "its CA is not in the trusted CA file"),
        ("intermediate missing", "(subject /CN=issuing, issuer /CN=policy)"),
        ("expired", "certificate has expired (subject /CN=member, issuer /CN=root)"),
        ("not yet valid", "compare the clocks"),
        ("only for mail", "must have clientAuth"),
        ("SHA-1", "SHA-1 and MD5"),
    ],
)
async def test_a_refused_certificate_is_logged_on_both_sides(
    name: str, reason: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    accepts(BY_NAME[name].make(), tmp_path)
    lines = [(r.levelname, r.message, vars(r)["remote-addr"], vars(r)["error"]) for r in caplog.records]
    assert [line[:3] for line in lines if reason in line[3]] == [
        ("WARNING", "rejected connection on client endpoint", "192.0.2.1:2380"),
        ("WARNING", "failed handshake with peer", "127.0.0.1:2380"),
    ]
    # The refused side learns of it from the alert.
    assert sum("refused this member's certificate" in line[3] for line in lines) == 2


async def test_unusable_new_files_are_logged_and_the_old_ones_stay(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config = config_of(BY_NAME["root trusted"].make(), tmp_path)
    client, server = client_context(config), ReloadingContext(config).context
    (tmp_path / "ca").write_bytes(b"")
    for _ in range(3):
        assert all(end.is_open for end in connect(client, server))
    assert caplog.messages == ["keeping the old TLS files, because the new ones can't be used"]


def test_the_rate_of_lines_is_bounded(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failures, "INTERVAL_S", 3600.0)
    for port in range(100):
        failures.log_rejected("client", ("192.0.2.1", port), "the same")
    assert len(caplog.records) == 1
    for host in range(100):
        failures.log_rejected("client", (f"2001:db8::{host}", 1), "the same")
    assert len(caplog.records) == failures.LINES_PER_INTERVAL
    # Clients can't hide the failures of peers.
    failures.log_rejected("peer", ("192.0.2.1", 1), "the same")
    assert caplog.messages[-1] == "rejected connection on peer endpoint"
    failures._intervals["rejected connection on client endpoint"].ends_s = 0.0
    failures.log_rejected("client", ("192.0.2.1", 1), "the same")
    assert (
        sum(vars(r).get("similar-lines-omitted", 0) for r in caplog.records) == 201 - len(caplog.records) + 1
    )
