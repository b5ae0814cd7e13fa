"""Reads the simplest command lines without click, and connects as their options say; see `plain`."""

import _socket  # `socket` wraps it, and would take a quarter of a short command's time.
import _thread
import os

from kvclient._base.secret import completed

from kvtools.ctl.member_pod import leaves_own_cluster
from kvtools.ctl.plain_grpc import PlainGrpc

TYPE_CHECKING = False  # see `key_requests`
if TYPE_CHECKING:
    from typing import Any

__all__ = ["CONNECTION_OPTIONS", "Options", "connect", "login_of", "parsed", "seconds"]

CONNECTION_OPTIONS = (
    "endpoints",
    "cacert",
    "cert",
    "key",
    "user",
    "password",
    "dial-timeout",
    "command-timeout",
)
_TLS_FILES = frozenset({"cacert", "cert", "key"})
_GLOBAL_FLAGS = ("insecure-skip-tls-verify",)

Options = dict[str, str]


def parsed(
    arguments: list[str], value_options: tuple[str, ...], flags: tuple[str, ...]
) -> tuple[list[str], list[str], Options]:
    """Return the positional arguments, the endpoints and the options, with variables and the Secret.

    Raise ValueError or IndexError for an option that is in neither ``value_options`` nor ``flags``.
    """
    given: Options = {}
    words: list[str] = []
    rest = list(arguments)
    while rest:
        name, has_value, value = (argument := rest.pop(0)).partition("=")
        name = "write-out" if name == "-w" else name.removeprefix("--")
        if not argument.startswith("-"):
            words.append(argument)
        elif name in given or (name in flags and name not in _GLOBAL_FLAGS and not words):
            raise ValueError("a repeated or misplaced option")
        else:
            given[name] = value if has_value else "true" if name in flags else rest.pop(0)
    inherited = {
        name.removeprefix(start).lower().replace("_", "-"): value
        for start in ("ETCDCTL_", "KVCTL_")
        for name, value in os.environ.items()
        if name.startswith(start) and value and name != "ETCDCTL_API" and name.isupper()
    }
    for name in "dial-timeout", "command-timeout":
        seconds(inherited, name, 0)  # The full command checks a variable even if an option replaces it.
    options = inherited | given
    if (
        options.keys() - {*value_options, *flags}
        or inherited.keys() - {*value_options, *_GLOBAL_FLAGS}  # A command's own flags have no variables.
        or any(options.get(name, "true") not in ("true", "false") for name in flags)
        or options.get("write-out", "simple") not in ("simple", "json")
        or "" in given.values()
        or any(name.startswith(("KVCTL_", "ETCDCTL_")) and not value for name, value in os.environ.items())
    ):
        raise ValueError("not a plain command")
    endpoints = options["endpoints"].split(",") if "endpoints" in options else []
    if not leaves_own_cluster(endpoints):
        endpoints, options = completed(endpoints, options)
    for endpoint in endpoints:
        _parts(endpoint, options)
    if not all(os.path.isfile(options[name]) for name in options.keys() & _TLS_FILES):
        raise ValueError("a pipe can be read only once, so it is left to the full command")
    return words, endpoints or ["127.0.0.1:2379"], options


def login_of(options: Options) -> dict[str, bytes]:
    """Return the fields of a login, if any.  Raise ValueError if it lacks its user or its password."""
    if not (user := options.get("user")):
        if "password" in options:
            raise ValueError("the full command warns of a password without a user")
        return {}
    name, password = (user, options["password"]) if "password" in options else user.split(":", 1)
    return {"name": name.encode(), "password": password.encode()}


def connect(endpoint: str, options: Options, dial_timeout_s: float) -> PlainGrpc:
    scheme, authority, host, port = _parts(endpoint, options)
    has_tls = options.keys() & _TLS_FILES or options.get("insecure-skip-tls-verify") == "true"
    scheme = scheme or ("https" if has_tls else "http")
    if scheme == "https":
        from kvtools.ctl.plain_tls import TlsSocket
    connection: Any = _dialed(TlsSocket if scheme == "https" else _socket.socket, host, port, dial_timeout_s)
    try:
        if scheme == "https":
            connection.secure(host, options)
        return PlainGrpc(connection, scheme, authority)
    except BaseException:
        connection.close()
        raise


def seconds(options: Options, name: str, default_s: float) -> float:
    if (text := options.get(name)) is None:
        return default_s
    number, per_s = (text[:-2], 1000) if text.endswith("ms") else (text.removesuffix("s"), 1)
    found_s = float(number) / per_s
    if set(number) - set("0123456789.") or not 0 < found_s < 1e6:
        raise ValueError("an unusual timeout")
    return found_s


def _parts(endpoint: str, options: Options) -> tuple[str, str, str, int]:
    scheme, _, authority = endpoint.removesuffix("/").rpartition("://")
    host, _, port = authority.rpartition(":")
    is_bracketed = host.startswith("[") and host.endswith("]")
    host = host[1:-1] if is_bracketed else host
    letters = host.translate(dict.fromkeys(b":" if is_bracketed else b"._-"))
    if not (scheme in ("", "http", "https") and authority.isascii() and letters.isalnum() and port.isdigit()):
        raise ValueError("an unusual endpoint")
    if host.rpartition(".")[2][:1].isdigit() and not is_bracketed:
        _socket.inet_pton(_socket.AF_INET, host)  # Unlike grpc, the system would take 127.1 too.
    if not 0 < int(port) <= 0xFFFF:
        raise ValueError("no port")
    if scheme == "http" and options.keys() & _TLS_FILES:
        raise ValueError("files for TLS are unused")
    return scheme, authority, host, int(port)


def _dialed(new_socket: type[_socket.socket], host: str, port: int, timeout_s: float) -> _socket.socket:
    """Like `socket.create_connection`."""
    failure = OSError("no address")
    for family, kind, protocol, _, address in _resolved(host, port, timeout_s):
        connection = None
        try:
            connection = new_socket(family, kind, protocol)
            connection.settimeout(timeout_s)
            connection.connect(address)
            return connection
        except OSError as error:
            failure = error
            if connection is not None:
                connection.close()
    raise failure


def _resolved(host: str, port: int, timeout_s: float) -> "list[Any]":
    """Like `socket.getaddrinfo`, which has no time limit."""
    found: list[Any] = []
    done = _thread.allocate_lock()

    def look_up() -> None:
        try:
            # For a name that isn't bytes, Python would first import the codec for IDNA.
            found.extend(_socket.getaddrinfo(host.encode(), port, 0, _socket.SOCK_STREAM))
        except OSError:
            pass  # The full command says why.
        done.release()

    done.acquire()
    if ":" in host or host.replace(".", "").isdigit():
        look_up()
    else:
        _thread.start_new_thread(look_up, ())
    if not done.acquire(timeout=timeout_s):
        raise TimeoutError
    return found
