"""Parses listen and advertise URLs in the format of etcd's flags."""

import contextlib
import re
import socket
from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import urlsplit

__all__ = [
    "Url",
    "normalized",
    "parse_advertised_urls",
    "parse_initial_cluster",
    "parse_listen_urls",
    "parse_url",
    "parse_urls",
]

#: A DNS name, an IPv4 address, or an IPv6 address with an optional zone; empty listens everywhere.
_HOST = re.compile(r"[\w.-]*|[0-9A-Fa-f:.]+(%[A-Za-z0-9._~-]+)?")


class Url(NamedTuple):
    """A listen or advertise URL; ``str()`` gives the original string."""

    scheme: str
    #: Host name or address; for ``unix`` and ``unixs`` the socket's path, and port is 0.
    host: str
    port: int
    text: str

    def __str__(self) -> str:
        return self.text

    @property
    def is_tls(self) -> bool:
        """True for the schemes that need a certificate."""
        return self.scheme in ("https", "unixs")

    @property
    def is_unix(self) -> bool:
        """True for a socket in the file system."""
        return self.scheme in ("unix", "unixs")

    @property
    def address(self) -> str:
        """``host:port`` with brackets around an IPv6 host, or the socket's path."""
        if self.is_unix:
            return self.host
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


def parse_url(text: str, *, listen: bool = False) -> Url:
    """Read one URL as etcd's flags take it: scheme, host and port, and nothing after them.

    Args:
        text: For example ``http://10.0.0.1:2379`` or ``unix:///run/kvnode.sock``.
        listen: True: the host must be an address or ``localhost``, not another name.
    Raises:
        ValueError: Says what is wrong, without the URL itself.
    """
    # Strip blanks around the URL, as etcd does.  Refuse those inside it: urlsplit would drop some silently.
    text = text.strip()
    if any(character <= " " or character == "\x7f" for character in text):
        raise ValueError("the URL must not contain blanks or control characters")
    try:
        parts = urlsplit(text)
        port = parts.port
    except ValueError as error:
        raise ValueError(str(error)) from error
    if parts.scheme in ("unix", "unixs"):
        path = (parts.netloc + parts.path) or ""
        if not path:
            raise ValueError("a unix URL needs a path")
        return Url(parts.scheme, path, 0, text)
    if parts.scheme not in ("http", "https"):
        raise ValueError("the scheme must be http, https, unix or unixs")
    if not parts.netloc:
        raise ValueError("the URL must be of the form scheme://host:port")
    if port is None:
        raise ValueError("the URL must have a port (scheme://host:port)")
    if parts.username is not None or parts.password is not None:
        raise ValueError("the URL must not contain a user name")
    if parts.path not in ("", "/") or parts.query or parts.fragment:
        raise ValueError("the URL must not have a path")
    host = parts.hostname or ""
    if not _HOST.fullmatch(host):
        raise ValueError("the host must be a name or an IP address")
    if listen and not _can_listen_on(host):
        raise ValueError("the host to listen on must be an IP address or localhost")
    return Url(parts.scheme, host, port, text)


def normalized(urls: Iterable[str]) -> frozenset[str]:
    """Return the URLs in canonical form, for comparing.  Host names are not resolved."""
    return frozenset(map(_normalized, urls))


def _normalized(text: str) -> str:
    try:
        url = parse_url(text)
    except ValueError:
        return text
    if url.is_unix:
        return f"{url.scheme}://{url.host}"
    host = url.host.removesuffix(".")
    with contextlib.suppress(OSError):
        if ":" in host:
            host = socket.inet_ntop(socket.AF_INET6, socket.inet_pton(socket.AF_INET6, host))
            host = host.removeprefix("::ffff:") if "." in host else host
        else:
            host = socket.inet_ntoa(socket.inet_aton(host))
    return f"{url.scheme}://{url._replace(host=host).address}"


def parse_urls(text: str, *, listen: bool = False) -> tuple[Url, ...]:
    """Read a list of URLs separated by commas.

    Raises:
        ValueError: Names the URL that is wrong and why.
    """
    urls = []
    for part in text.split(","):
        item = part.strip()
        if not item:
            continue
        try:
            urls.append(parse_url(item, listen=listen))
        except ValueError as error:
            raise ValueError(f"{item!r}: {error}") from error
    return tuple(dict.fromkeys(urls))


def parse_listen_urls(text: str) -> tuple[Url, ...]:
    """Like `parse_urls`, for URLs that this member listens on."""
    return parse_urls(text, listen=True)


def parse_advertised_urls(text: str) -> tuple[str, ...]:
    """Like ``parse_urls``, but return sorted strings, as the membership stores them."""
    return tuple(sorted(map(str, parse_urls(text))))


def parse_initial_cluster(text: str) -> dict[str, tuple[str, ...]]:
    """Read ``name=url,name=url``; a name may come several times, each time with another URL.

    A name may be empty: ``member add`` prints ``=url`` for other members that have not started yet.

    Raises:
        ValueError: Names the part that is wrong.
    """
    urls: dict[str, list[str]] = {}
    for part in text.split(","):
        item = part.strip()
        if not item:
            continue
        name, separator, url = item.partition("=")
        if not separator or not url:
            raise ValueError(f"{item!r}: expected name=url")
        try:
            parse_url(url)
        except ValueError as error:
            raise ValueError(f"{item!r}: {error}") from error
        urls.setdefault(name, []).append(url.strip())
    return {name: tuple(sorted(members)) for name, members in urls.items()}


def _can_listen_on(host: str) -> bool:
    if host in ("", "localhost"):
        return True
    # An address, not a name: digits and dots, or colons of IPv6 with an optional zone.
    if ":" in host:
        return True
    octets = host.split(".")
    return len(octets) == 4 and all(octet.isdigit() and int(octet) <= 255 for octet in octets)
