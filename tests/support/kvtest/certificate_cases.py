"""Certificates and their files as people have them, each with what a member does with it.

``kvtest.setups.certificates`` compares every case with etcd.  The tests of TLS run them without processes.
"""

import base64
import codecs
import ipaddress
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import cache, partial
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID
from kvtest.pki import (
    CLIENT,
    SERVER,
    Issued,
    authority,
    common_names,
    edited,
    hosts,
    issue,
    key_usage,
    raw_extension,
    revocation_list,
)

HERE = hosts("127.0.0.1", "localhost")
_ANY = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE])
_NETSCAPE_TYPE = "2.16.840.1.113730.1.1"
_BAG = b"Bag Attributes\n    localKeyID: 01 00 00 00 \n    friendlyName: m\xfcller\nsubject=CN = member\n"

_LENIENT = "kvnode also reads this form of a file; what it says is clear"
_WEAK = "kvnode refuses keys and signatures that can be broken"
NOT_IN_GRPC = "kvctl leaves the handshake to gRPC's core, which refuses this certificate"
LAX_IN_GRPC = "kvctl leaves the handshake to gRPC's core, which accepts this certificate"
_OPENSSL = "OpenSSL accepts this from a trusted CA, and released members did"


@dataclass(frozen=True)
class Files:
    """The contents of a member's files, and the certificate of the other side."""

    trusted: bytes
    chain: bytes
    key: bytes
    #: Chain and key of the other side, in one plain PEM file.
    other: bytes
    revoked: bytes | None = None
    allowed_cn: str = ""
    allowed_hostname: str = ""
    #: How the member reaches the other side.
    host: str = "127.0.0.1"


@dataclass(frozen=True)
class Case:
    name: str
    make: Callable[[], Files]
    #: Whether a member accepts the other side as a caller, and as a server.  None: it doesn't start.
    accepts: tuple[bool, bool] | None = (True, True)
    #: Why etcd or etcdctl does something else.
    known: str = field(default="", kw_only=True)


NEITHER, AS_CALLER, AS_SERVER = (False, False), (True, False), (False, True)


@cache
def _rsa(number: int = 0, bits: int = 2048) -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, bits)


def files(leaf: Issued, trusted: list[Issued], *sent: Issued, **more: Any) -> Files:
    """Both sides have ``leaf``, followed by ``sent``."""
    chain = b"".join(each.pem for each in (leaf, *sent))
    return Files(b"".join(ca.pem for ca in trusted), chain, leaf.key_pem(), chain + leaf.key_pem(), **more)


def _leaf(*extensions: Any, subject: Any = "member", names: Any = HERE, **options: Any) -> Files:
    root = authority()
    return files(issue(subject, root, *([names] if names else []), *extensions, **options), [root])


def _with(make: Callable[[], Files], **changes: Any) -> Callable[[], Files]:
    return lambda: replace(make(), **changes)


def _chain(trusted: str, sent: str, *extensions: Any, depth: int | None = None, **options: Any) -> Files:
    """The root ``r`` signs ``a``, that signs ``b``, and that the leaf ``l``.  ``x`` is another root."""
    made = {"r": authority(depth=depth), "x": authority("other")}
    made["a"] = authority("policy", made["r"])
    made["b"] = authority("issuing", made["a"], *extensions, **options)
    made["l"] = issue("member.example", made["b"], hosts("127.0.0.1"))
    return files(made["l"], [made[each] for each in trusted], *(made[each] for each in sent))


def _chains() -> Iterator[Case]:
    for name, trusted, sent in [
        ("root trusted", "r", "ba"),
        ("issuing CA trusted", "b", ""),
        ("issuing CA trusted and sent", "b", "b"),
        ("middle CA trusted", "a", "b"),
        ("issuing CA trusted, whole chain sent", "b", "bar"),
        ("all CAs trusted, none sent", "rab", ""),
        ("intermediates in reverse order", "r", "ab"),
        ("intermediates twice, and a stranger", "r", "xbbaa"),
        ("bundle of two roots", "xr", "ba"),
        ("leaf trusted", "l", ""),
    ]:
        yield Case(name, partial(_chain, trusted, sent))
    yield Case("intermediate missing", partial(_chain, "r", "b"), NEITHER)
    yield Case("foreign root", partial(_chain, "x", "bar"), NEITHER)
    yield Case("chain too long for the root", partial(_chain, "r", "ba", depth=1), NEITHER)
    for trusted, sent in ("r", "ba"), ("b", ""):
        where = "sent" if sent else "trusted"
        chain = partial(_chain, trusted, sent)
        yield Case(f"{where} CA expired", partial(chain, days=(-9, -1)), NEITHER)
        yield Case(f"{where} CA may not sign", partial(chain, key_usage("digital_signature")), NEITHER)
        yield Case(f"{where} CA only for servers", partial(chain, x509.ExtendedKeyUsage([SERVER])), AS_SERVER)
        yield Case(f"{where} CA for any usage", partial(chain, _ANY), known=NOT_IN_GRPC if sent else "")
        for network, accepts in ("127.0.0.0/8", (True, True)), ("10.0.0.0/8", NEITHER):
            limit = x509.NameConstraints([x509.IPAddress(ipaddress.ip_network(network))], None)
            known = NOT_IN_GRPC if all(accepts) else ""
            yield Case(
                f"{where} CA limited to {network}", partial(chain, critical=[limit]), accepts, known=known
            )
    yield Case(
        "common name outside the CA's domains",
        partial(_chain, "b", "", x509.NameConstraints([x509.DNSName("test")], None)),
        NEITHER,
        known="the common name is the user, so a CA's name constraints hold for it too",
    )
    not_in_grpc = (
        _old_and_new_ca_with_one_name,
        _expired_and_renewed_ca,
        _ca_renewed_with_another_serial,
        _ca_as_leaf,
    )
    for make, accepts in [
        (_leaf_as_issuer, NEITHER),
        (_trusted_leaf_as_issuer, NEITHER),
        (_forged_issuer, NEITHER),
        (_sibling_of_the_trusted_ca, NEITHER),
        (_old_and_new_ca_with_one_name, (True, True)),
        (_expired_and_renewed_ca, (True, True)),
        (_ca_renewed_with_another_serial, (True, True)),
        (_cross_signed_root, (True, True)),
        (_self_signed_leaf, (True, True)),
        (_ca_as_leaf, (True, True)),
        (_version_1_root, (True, True)),
    ]:
        name = make.__name__.strip("_").replace("_", " ")
        yield Case(name, make, accepts, known=NOT_IN_GRPC if make in not_in_grpc else "")
    may_sign, for_mail = key_usage("key_cert_sign"), raw_extension(_NETSCAPE_TYPE, b"\x03\x02\x01\x02")
    yield Case("root without basic constraints", partial(_no_constraints, may_sign), known=_OPENSSL)
    yield Case("root that is a CA only for Netscape mail", partial(_no_constraints, for_mail), NEITHER)
    yield Case(
        "trusted issuer without basic constraints", lambda: _no_constraints(may_sign, authority()), NEITHER
    )
    yield Case(
        "trusted issuer without basic constraints, named like its CA",
        lambda: _no_constraints(may_sign, authority("issuer")),
        NEITHER,
    )


def _leaf_as_issuer() -> Files:
    root = authority()
    client = issue("client", root, x509.BasicConstraints(False, None))
    return files(issue("root", client, HERE), [root], client)


def _trusted_leaf_as_issuer() -> Files:
    client = issue("client", authority(), HERE)
    return files(issue("root", client, HERE), [client])


def _forged_issuer() -> Files:
    forged = authority("issuing")
    return files(issue("member", forged, HERE), [authority("issuing", authority())], forged)


def _sibling_of_the_trusted_ca() -> Files:
    root = authority()
    sibling = authority("sibling", root)
    return files(issue("member", sibling, HERE), [authority("issuing", root)], sibling, root)


def _old_and_new_ca_with_one_name() -> Files:
    roots = [authority(), authority(), authority()]
    return files(issue("member", roots[1], HERE), roots)


def _expired_and_renewed_ca() -> Files:
    old = authority(days=(-9, -1))
    return files(issue("member", old, HERE), [old, authority(key=old.key)])


def _ca_renewed_with_another_serial() -> Files:
    old = authority()
    identifier = x509.AuthorityKeyIdentifier(None, [x509.DirectoryName(old.subject)], old.serial)
    return files(issue("member", old, HERE, identifier), [authority(key=old.key)])


def _cross_signed_root() -> Files:
    old, new = authority("old"), authority("new")
    return files(issue("member", new, HERE), [old], authority("new", old, key=new.key))


def _self_signed_leaf() -> Files:
    leaf = issue("member", None, HERE, x509.BasicConstraints(False, None), key_usage("digital_signature"))
    return files(leaf, [leaf])


def _ca_as_leaf() -> Files:
    root = authority("root", None, HERE, key_usage("key_cert_sign", "crl_sign"))
    return files(root, [root])


def _version_1_root() -> Files:
    root = issue("root", key=_rsa())
    root = edited(root, root, lambda fields: fields.removeprefix(bytes.fromhex("a003020102")))
    return files(issue("member", root, HERE), [root])


def _no_constraints(extension: x509.ExtensionType, root: Issued | None = None) -> Files:
    issuer = issue("issuer", root, extension)
    return files(issue("member", issuer, HERE), [issuer])


def _edited_leaf(old: bytes = b"", new: bytes = b"", *, is_sha1: bool = False, **options: Any) -> Files:
    """Only the other side has the changed certificate."""
    root = authority(key=_rsa())
    leaf = issue("member", root, options.pop("names", HERE), **options)
    changed = edited(leaf, root, lambda fields: fields.replace(old, new), is_sha1=is_sha1)
    return replace(files(leaf, [root]), other=changed.pem + leaf.key_pem())


def _extensions() -> Iterator[Case]:
    usages = x509.ExtendedKeyUsage
    yield Case("no extension but the names", _leaf)
    yield Case("expired", partial(_leaf, days=(-9, -1)), NEITHER)
    yield Case("not yet valid", partial(_leaf, days=(1, 9)), NEITHER)
    yield Case("valid for 1000 years", partial(_leaf, days=(-1, 365_000)))
    yield Case("only for servers", partial(_leaf, usages([SERVER])), AS_SERVER)
    yield Case("only for clients", partial(_leaf, usages([CLIENT])), AS_CALLER)
    yield Case("only for mail", partial(_leaf, usages([ExtendedKeyUsageOID.EMAIL_PROTECTION])), NEITHER)
    yield Case("for any usage", partial(_leaf, _ANY), known=NOT_IN_GRPC)
    yield Case("for any usage, but expired", partial(_leaf, _ANY, days=(-9, -1)), NEITHER)
    yield Case(
        "critical usages", partial(_leaf, critical=[usages([SERVER, CLIENT]), key_usage("digital_signature")])
    )
    for usage in "key_encipherment", "content_commitment":
        yield Case(
            f"key only for {usage}", lambda u=usage: _leaf(key_usage(u), key=_rsa()), known=NOT_IN_GRPC
        )
    yield Case("Netscape server", partial(_leaf, raw_extension(_NETSCAPE_TYPE, b"\x03\x02\x06\x40")))
    yield Case("Netscape client", partial(_leaf, raw_extension(_NETSCAPE_TYPE, b"\x03\x02\x07\x80")))
    unknown = raw_extension("1.3.6.1.4.1.311.21.7", b"\x30\x00")
    yield Case("unknown extension", partial(_leaf, unknown))
    yield Case("unknown critical extension", partial(_leaf, critical=[unknown]), NEITHER)
    identifier = x509.AuthorityKeyIdentifier(b"1" * 20, None, None)
    yield Case("wrong key identifier", partial(_wrong_identifier, identifier), known=NOT_IN_GRPC)
    yield Case("SHA-1", partial(_edited_leaf, is_sha1=True), NEITHER)
    yield Case("serial 0", partial(_edited_leaf, b"\x02\x01\x55", b"\x02\x01\x00", serial=0x55))


def _wrong_identifier(identifier: x509.AuthorityKeyIdentifier) -> Files:
    root = authority("root", None, x509.SubjectKeyIdentifier(b"2" * 20))
    return files(issue("member", root, HERE, identifier), [root])


def _names() -> Iterator[Case]:
    two = partial(_leaf, subject=common_names("Users", "alice"))
    yield Case("last common name allowed", _with(two, allowed_cn="alice"))
    yield Case("first common name allowed", _with(two, allowed_cn="Users"), NEITHER)
    yield Case("common name in another case", _with(_leaf, allowed_cn="Member"), NEITHER)
    for name in "Jürgen Ö", "system:etcd-peer:a b", "*.etcd":
        yield Case(f"common name {name}", _with(partial(_leaf, subject=name), allowed_cn=name))
    yield Case("empty subject", partial(_leaf, subject=x509.Name([])))
    yield Case(
        "empty subject, common name required",
        _with(partial(_leaf, subject=x509.Name([])), allowed_cn="m"),
        NEITHER,
    )
    for pattern, host, is_match in [
        ("*.etcd", "etcd-0.etcd", True),
        ("*.etcd", "a.b.etcd", False),
        ("*.etcd", "etcd", False),
        ("etcd-*.kv.test", "etcd-0.kv.test", False),
        ("Etcd_0.KV.test", "etcd_0.kv.test.", True),
        ("::1", "[::1]", True),
        ("::ffff:10.0.0.1", "10.0.0.1", True),
        ("a.test", "member", False),
    ]:
        make = _with(partial(_leaf, names=hosts("127.0.0.1", pattern)), allowed_hostname=host)
        yield Case(f"name {pattern}, {host} allowed", make, (is_match, is_match))
    others = [
        x509.UniformResourceIdentifier("spiffe://kv.test/member"),
        x509.RFC822Name("ops@kv.test"),
        x509.OtherName(x509.ObjectIdentifier("1.3.6.1.4.1.311.20.2.3"), b"\x0c\x01m"),
        x509.DirectoryName(common_names("m")),
        x509.RegisteredID(x509.ObjectIdentifier("1.2.3.4")),
    ]
    yield Case("names of all kinds", partial(_leaf, names=hosts(*others, "127.0.0.1")))
    yield Case("300 names", partial(_leaf, names=hosts(*(f"m{n}.kv.test" for n in range(299)), "127.0.0.1")))
    yield Case("names with a port and a blank", partial(_leaf, names=hosts("a.test:2380", " b", "127.0.0.1")))
    yield Case("host in capitals", _with(partial(_leaf, names=hosts("LOCALHOST")), host="localhost"))
    yield Case("only a host name, reached by address", partial(_leaf, names=hosts("localhost")), AS_CALLER)
    yield Case("address only as common name", partial(_leaf, subject="127.0.0.1", names=None), AS_CALLER)
    only_common_name = _with(partial(_leaf, subject="localhost", names=None), host="localhost")
    yield Case("host only as common name", only_common_name, AS_CALLER, known=LAX_IN_GRPC)
    for place, subject, names in ("name", "member", hosts("*..", "127.0.0.1")), ("common name", "*..", None):
        make = _with(partial(_leaf, subject=subject, names=names), host="localhost")
        yield Case(f"{place} *.., reached as localhost", make, AS_CALLER)


def _keys() -> Iterator[Case]:
    for name, key, known in [
        ("RSA 2048", _rsa, ""),
        ("P-384", partial(ec.generate_private_key, ec.SECP384R1()), ""),
        ("P-521", partial(ec.generate_private_key, ec.SECP521R1()), NOT_IN_GRPC),
        ("Ed25519", ed25519.Ed25519PrivateKey.generate, NOT_IN_GRPC),
    ]:
        yield Case(f"key {name}", lambda key=key: _leaf(key=key()), known=known)
    yield Case("key RSA 1024", lambda: _leaf(key=_rsa(bits=1024)), None, known=_WEAK)
    yield Case("CA with Ed25519", lambda: _signed(ed25519.Ed25519PrivateKey.generate()))
    pss = padding.PSS(padding.MGF1(hashes.SHA256()), padding.PSS.DIGEST_LENGTH)
    yield Case("CA with RSA-PSS", lambda: _signed(_rsa(), rsa_padding=pss))
    for kind, key in ("EC", lambda: None), ("RSA", _rsa):
        yield Case(f"{kind} key in its own format", lambda key=key: _key_file(key(), is_traditional=True))
        yield Case(
            f"{kind} key labelled as PKCS 8", lambda key=key: _key_file(key(), "", is_traditional=True)
        )
        yield Case(f"PKCS 8 key labelled as {kind}", lambda key=key, kind=kind: _key_file(key(), f"{kind} "))
    yield Case("key with a password", partial(_key_file, None, password=b"secret"), None)
    yield Case("old key with a password", partial(_key_file, None, is_traditional=True, password=b"x"), None)
    yield Case("key of another certificate", lambda: replace(_leaf(), key=_leaf().key), None)


def _signed(key: Any, **options: Any) -> Files:
    root = authority(key=key)
    return files(issue("member", root, HERE, **options), [root])


def _key_file(key: Any, label: str | None = None, **options: Any) -> Files:
    root = authority()
    leaf = issue("member", root, HERE, key=key)
    pem = leaf.key_pem(**options)
    if label is not None:
        pem = re.sub(rb"(BEGIN|END) .*PRIVATE", rb"\1 " + label.encode() + b"PRIVATE", pem)
    return replace(files(leaf, [root]), key=pem)


def _saved(save: Callable[[bytes], bytes]) -> Files:
    plain = _chain("xr", "ba")
    return replace(plain, trusted=save(plain.trusted), chain=save(plain.chain), key=save(plain.key))


def _changed(**changes: Callable[[Files], bytes]) -> Files:
    plain = _chain("b", "")
    return replace(plain, **{name: change(plain) for name, change in changes.items()})


def _der(pem: bytes) -> bytes:
    return base64.b64decode(pem.split(b"-----")[2])


def _files() -> Iterator[Case]:
    begin = b"-----BEGIN"
    forms: list[tuple[str, Callable[[bytes], bytes], str]] = [
        ("CRLF", lambda pem: pem.replace(b"\n", b"\r\n"), ""),
        ("no last newline", bytes.rstrip, ""),
        ("blank lines around", lambda pem: b"\n\n" + pem.replace(begin, b"\n" + begin) + b"\n\n", ""),
        ("a blank line after each", lambda pem: pem.replace(b"\n", b"\n\n"), ""),
        ("blanks at the ends of lines", lambda pem: pem.replace(b"\n", b" \t\n"), ""),
        ("indented base64", lambda pem: re.sub(rb"\n(?!-)", b"\n    ", pem), ""),
        ("base64 on one line", lambda pem: re.sub(rb"(?<!-)\n(?!-)", b"", pem), ""),
        ("bag attributes", lambda pem: pem.replace(begin, _BAG + begin), ""),
        ("PEM headers", lambda pem: re.sub(rb"(BEGIN.*\n)", rb"\1Comment: mine\n\n", pem), ""),
        ("zero bytes at the end", lambda pem: pem + b"\0" * 9, ""),
        ("byte order marks", lambda pem: pem.replace(begin, codecs.BOM_UTF8 + begin), _LENIENT),
        ("joined without a newline", lambda pem: pem.replace(b"\n" + begin, begin), _LENIENT),
    ]
    for name, save, known in forms:
        yield Case(f"files with {name}", partial(_saved, save), known=known)
    yield Case(
        "files in DER",
        partial(
            _changed,
            trusted=lambda f: _der(f.trusted),
            chain=lambda f: _der(f.chain),
            key=lambda f: _der(f.key),
        ),
        known=_LENIENT,
    )
    yield Case("files in base64 twice", partial(_saved, base64.b64encode), None)
    yield Case("files with \\n as text", partial(_saved, lambda pem: pem.replace(b"\n", b"\\n")), None)
    for name, join in ("after", lambda f: f.chain + f.key), ("before", lambda f: f.key + f.chain):
        yield Case(f"key {name} the certificate in one file", partial(_changed, chain=join, key=join))
    parameters = b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
    yield Case("EC parameters before the key", partial(_changed, key=lambda f: parameters + f.key))
    yield Case("CA before the leaf", partial(_changed, chain=lambda f: f.trusted + f.chain), None)
    yield Case(
        "certificate and key swapped", partial(_changed, chain=lambda f: f.key, key=lambda f: f.chain), None
    )
    yield Case("key as CA file", partial(_changed, trusted=lambda f: f.key), None)
    yield Case("empty CA file", partial(_changed, trusted=lambda f: b""), NEITHER)
    yield Case("CA twice", partial(_changed, trusted=lambda f: f.trusted * 2))
    yield Case("CA after a cut one", partial(_changed, trusted=lambda f: f.trusted[:99] + b"\n" + f.trusted))
    yield Case(
        "CA commented out", partial(_changed, trusted=lambda f: authority().pem + b"#" + f.trusted), NEITHER
    )
    yield Case(
        "CA after dashes in a comment",
        partial(_changed, trusted=lambda f: authority().pem + b"#-----" + f.trusted),
        NEITHER,
    )


def _revoked(who: str, save: Callable[[Issued, list[Issued]], bytes] = revocation_list) -> Files:
    root = authority(serial=1)
    made = {"CA": authority("issuing", root, serial=2)}
    made["leaf"], made["other"] = (issue("member", made["CA"], HERE, serial=n) for n in (3, 4))
    revoked = save(root if who == "CA" else made["CA"], [made[who]])
    return files(made["leaf"], [root], made["CA"], revoked=revoked)


def _revocations() -> Iterator[Case]:
    both_ways = "kvnode doesn't connect to a peer with a revoked certificate either"
    pem = partial(revocation_list, is_pem=True)
    yield Case("another certificate revoked", partial(_revoked, "other"))
    yield Case("outdated revocation list", partial(_revoked, "other", partial(revocation_list, days=-1)))
    yield Case("revocation list in PEM", partial(_revoked, "other", pem), known=_LENIENT)
    yield Case("leaf revoked", partial(_revoked, "leaf"), NEITHER, known=both_ways)
    yield Case("intermediate CA revoked", partial(_revoked, "CA"), NEITHER, known=both_ways)
    second = partial(_revoked, "leaf", lambda ca, leaves: b"Text\n" + pem(authority(), []) + pem(ca, leaves))
    yield Case("leaf revoked in the second list", second, NEITHER, known=both_ways)
    unusable = "without its revocation list, etcd starts and refuses everyone; kvnode says so and exits"
    yield Case("empty revocation file", _with(_leaf, revoked=b""), None, known=unusable)


CASES = [*_chains(), *_extensions(), *_names(), *_keys(), *_files(), *_revocations()]
