"""Reads the names in a certificate as etcd does.  A certificate is the dict that ``ssl`` returns."""

import contextlib
import ipaddress
from collections.abc import Mapping
from typing import Any

__all__ = ["address_of", "addresses", "common_name", "describe", "dns_names", "is_for", "names_of", "serves"]

Address = ipaddress.IPv4Address | ipaddress.IPv6Address


def common_name(certificate: Mapping[str, Any] | None) -> str | None:
    """Return the common name of a certificate's subject.

    If there are several, return the last: Active Directory writes ``CN=Users`` before ``CN=alice``.
    """
    names = _common_names(certificate or {})
    return names[-1] if names else None


def _common_names(certificate: Mapping[str, Any]) -> list[str]:
    return [value for part in certificate.get("subject", ()) for key, value in part if key == "commonName"]


def is_for(certificate: Mapping[str, Any], host: str) -> bool:
    """Return whether a host name or address is among the certificate's alternative names."""
    address = address_of(host)
    if address is not None:
        return address in addresses(certificate)
    return any(_matches(pattern, host) for pattern in dns_names(certificate))


def serves(certificate: Mapping[str, Any], host: str) -> bool:
    """Return whether the certificate is valid for a server that was reached as ``host``.

    A certificate for ``example.com.``, with a trailing dot, is not valid for the host ``example.com``.
    OpenSSL treats the two as different names when it checks a CA's name constraints, so the dot could be used
    to bypass them.
    """
    if address_of(host) is not None:
        return is_for(certificate, host)
    host = host.lower()
    names = dns_names(certificate)
    return any(name.lower() == host if name.endswith(".") else _matches(name, host) for name in names)


def _matches(pattern: str, host: str) -> bool:
    """Return whether a name in a certificate matches ``host``.  A wildcard matches one label."""
    pattern, host = pattern.lower().removesuffix("."), host.lower().removesuffix(".")
    if pattern.startswith("*."):
        return host.partition(".")[2] == pattern[2:]
    return pattern == host


def dns_names(certificate: Mapping[str, Any]) -> list[str]:
    """Return the host names among the alternative names."""
    return [value for kind, value in certificate.get("subjectAltName", ()) if kind == "DNS"]


def addresses(certificate: Mapping[str, Any]) -> set[Address]:
    """Return the IP addresses among the alternative names."""
    found = (
        address_of(value) for kind, value in certificate.get("subjectAltName", ()) if kind == "IP Address"
    )
    return {address for address in found if address is not None}


def names_of(certificate: Mapping[str, Any]) -> list[str]:
    """Return all host names and addresses, for a message."""
    return dns_names(certificate) + sorted(map(str, addresses(certificate)))


def address_of(text: str) -> Address | None:
    """Parse an IP address, dropping its zone and unwrapping IPv4-mapped IPv6.  Return None if invalid."""
    try:
        address = ipaddress.ip_address(text.strip("[]").partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def describe(pem: bytes) -> Mapping[str, Any]:
    """Return the serial number and the names of the first certificate in ``pem``.

    Raises:
        ValueError: The certificate can't be read.
    """
    # Imported here: few members need it, and the import takes a tenth of a second.
    from cryptography import x509

    certificate = x509.load_pem_x509_certificate(pem)
    names: list[tuple[str, str]] = []
    with contextlib.suppress(x509.ExtensionNotFound):
        found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        names += [("DNS", name) for name in found.get_values_for_type(x509.DNSName)]
        names += [("IP Address", str(address)) for address in found.get_values_for_type(x509.IPAddress)]
    common_names = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return {
        "serialNumber": f"{certificate.serial_number:X}",
        "subject": tuple((("commonName", str(name.value)),) for name in common_names),
        "subjectAltName": tuple(names),
    }
