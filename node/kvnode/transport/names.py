"""Checks, by etcd's rule, whether a certificate names the address that its owner connects from."""

import contextlib
import socket
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from kvnode.net.lookup import last_known_addresses_of, last_known_lookup
from kvnode.net.tls.names import address_of, addresses, dns_names, is_for

__all__ = ["certificate_names_address"]

HOSTS_FILE = Path("/etc/hosts")
#: How many of a caller's URLs are looked up.
_MAX_URLS = 4


async def certificate_names_address(
    certificate: Mapping[str, Any], address: str, urls: Iterable[str] = ()
) -> bool:
    """Return whether a verified certificate names ``address`` or a host name of that address.

    A certificate without addresses and host names is accepted from anywhere.  Its host names are compared
    with those that a reverse lookup of the address returns, and are looked up as well.  A wildcard can't be
    looked up, but the hosts that it covers in the caller's ``urls`` can.  That is needed for an address with
    several names in DNS, such as a pod behind two Services: the C library returns only one of them.
    """
    names = [name.lower() for name in dns_names(certificate)]
    listed = addresses(certificate)
    caller = address_of(address)
    if caller in listed or not (listed or names):
        return True
    if not names:
        return False
    caller_names: list[str] = []
    with contextlib.suppress(OSError):
        caller_names = await last_known_lookup(_reverse_lookup, str(caller))
    for found in caller_names:
        for pattern in (name.rstrip(".") for name in names):
            if pattern == found or (pattern.startswith("*.") and found.endswith(pattern[1:])):
                return True
    covered = [host for host in map(_host_of, list(urls)[:_MAX_URLS]) if host and is_for(certificate, host)]
    for name in dict.fromkeys(covered + names):
        if name.startswith("*."):
            continue
        with contextlib.suppress(OSError, ValueError):
            if caller in map(address_of, await last_known_addresses_of(name)):
                return True
    return False


def _host_of(url: str) -> str | None:
    try:
        return urlsplit(url).hostname
    except ValueError:
        return None


def _reverse_lookup(address: str) -> list[str]:
    names: list[str] = []
    # Go uses all lines for an address, the C library only the first.
    with contextlib.suppress(OSError):
        for line in HOSTS_FILE.read_text(errors="replace").splitlines():
            fields = line.partition("#")[0].split()
            if fields and str(address_of(fields[0])) == address:
                names += fields[1:]
    with contextlib.suppress(OSError, ValueError):
        name, aliases, _ = socket.gethostbyaddr(address)
        names += [name, *aliases]
    return [name.lower().rstrip(".") for name in names]
