"""Finds endpoints and credentials in a mounted Secret and in environment variables.

The Secret of a KVUser is mounted as a folder, and the kubelet keeps its files up to date.  Variables keep the
values that they had when the container started.  So if a variable came from that Secret, the file wins.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Protocol, Self, TypeVar
from weakref import WeakKeyDictionary

from kvclient._base.receipt_keys import NESTED_RECEIPTS
from kvclient._base.secret_entries import PREFIX_ENTRY, RECEIPTS_ENTRY
from kvclient._transport.endpoints import Endpoint, parse_endpoints
from kvclient.tls import TlsConfig
from kvclient.tokens import Credentials, without_stand_in

__all__ = [
    "DEFAULT_FOLDER",
    "FOLDER_VARIABLE",
    "Access",
    "FollowedSecret",
    "client_from_env",
    "endpoints_in_use",
    "refuse_empty_variables",
]

FOLDER_VARIABLE: Final = "KVCLUSTER_CREDENTIALS"
DEFAULT_FOLDER: Final = "/etc/kvcluster/client"


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Access:
    """A cluster's endpoints and credentials, in the form of kvctl's options."""

    endpoints: Sequence[str] = ()
    user: str | None = None
    """``NAME`` or ``NAME:PASSWORD``."""
    password: str | None = None
    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None
    skips_verification: bool = False
    wants_tls: bool = False
    """Use TLS even without files."""
    receipts_under: str = ""

    @classmethod
    def from_variables(cls) -> Self:
        refuse_empty_variables()
        return cls(
            endpoints=_split(_variable("ENDPOINTS")),
            user=_variable("USER"),
            password=_variable("PASSWORD"),
            ca_file=_variable("CACERT"),
            cert_file=_variable("CERT"),
            key_file=_variable("KEY"),
            receipts_under=os.environ.get(RECEIPTS_ENTRY, ""),
        )

    def with_secret(self) -> Self:
        """Take what is missing from the mounted Secret, unless that belongs to other endpoints.

        Raises:
            ValueError: ``KVCLUSTER_CREDENTIALS`` names no folder, or a file in it can't be read.
        """
        folder = _folder()
        if folder is None:
            return self
        secret_endpoints, name, password = _read(folder, "endpoints", "username", "password")
        endpoints = _split(secret_endpoints)
        if self.is_for_other_cluster(endpoints):
            return self
        resolved = self
        if endpoints and list(self.endpoints) in ([], _split(os.environ.get("ETCDCTL_ENDPOINTS"))):
            resolved = replace(resolved, endpoints=endpoints)
        # During a password rotation, the Secret may name a stand-in (NAME+next) with the new password.
        names = {without_stand_in(user) for user in ((self.user or "").partition(":")[0], name)}
        is_user_from_secret = self.user == os.environ.get("ETCDCTL_USER") and len(names) == 1
        if name and password and not self.password and (is_user_from_secret or self.user in (None, name)):
            resolved = replace(resolved, user=name, password=password)

        def file(given: str | None, name: str) -> str | None:
            path = folder / name
            if given and Path(given) != path:
                return given
            return str(path) if path.exists() else None

        return replace(
            resolved,
            ca_file=file(self.ca_file, "ca.crt"),
            cert_file=file(self.cert_file, "tls.crt"),
            key_file=file(self.key_file, "tls.key"),
            receipts_under=_read(folder, RECEIPTS_ENTRY)[0] or self.receipts_under,
        )

    def is_for_other_cluster(self, secret_endpoints: Sequence[str]) -> bool:
        return bool(secret_endpoints) and not _addresses(self.endpoints) <= _addresses(secret_endpoints)

    def has_endpoints_of_secret(self) -> bool:
        """Whether the endpoints come from the Secret, as a file or as a variable.  Raises ValueError."""
        secret_endpoints = Access().with_secret().endpoints
        is_explicit = list(self.endpoints) not in ([], _split(os.environ.get("ETCDCTL_ENDPOINTS")))
        if not secret_endpoints or is_explicit:
            return False
        return _addresses(self.endpoints) <= _addresses(secret_endpoints)

    def required_endpoints(self) -> Sequence[str]:
        """Raises ValueError if there are none."""
        if not self.endpoints:
            raise ValueError(
                f"found no endpoints: mount the Secret of a KVUser at {_folder() or DEFAULT_FOLDER},"
                f" name its folder in {FOLDER_VARIABLE}, or set KVCTL_ENDPOINTS, as `kvctl dev` prints it."
                " With pytest, import the program inside a test that has the fixture kvcluster_env"
            )
        return self.endpoints

    def tls(self) -> TlsConfig | None:
        """Raises ValueError if there is only one of certificate and key."""
        if not (self.ca_file or self.cert_file or self.key_file or self.skips_verification or self.wants_tls):
            return None
        return TlsConfig(
            ca_file=self.ca_file,
            cert_file=self.cert_file,
            key_file=self.key_file,
            skips_verification=self.skips_verification,
        )

    def credentials(self) -> Credentials | None:
        """Raises ValueError if there is a user without a password."""
        if not self.user:
            return None
        if self.password:
            return Credentials(self.user, self.password)
        name, separator, password = self.user.partition(":")
        if not separator:
            raise ValueError(f"the user {name} has no password; set KVCTL_PASSWORD")
        return Credentials(name, password)


class _SecretConsumer(Protocol):
    def _follow(self, secret: "FollowedSecret") -> None: ...


class FollowedSecret:
    """Reads the mounted Secret again for a running client.  Its files may be in the middle of a change."""

    def __init__(self, given: Access) -> None:
        self._resolved = given.with_secret()
        self.has_endpoints = given.has_endpoints_of_secret()
        """Whether the client takes its endpoints from the Secret, which may later name another cluster."""
        self._given = replace(given, endpoints=()) if self.has_endpoints else given
        self._credentials = self._resolved.credentials()

    def attach(self, client: _SecretConsumer) -> None:
        """Make the client follow this Secret.  Call it before the client's first call."""
        client._follow(self)

    @property
    def receipts(self) -> str:
        prefix = self._resolved.receipts_under
        return prefix and prefix + NESTED_RECEIPTS

    @property
    def may_be_late(self) -> bool:
        """Whether the password may be outdated: it comes from the Secret, which lags behind the cluster."""
        return self._resolved.password != self._given.password or not self._resolved.user

    def credentials(self) -> Credentials | None:
        """Return the newest user and password that could be read."""
        with suppress(ValueError):
            self._credentials = self._read().credentials()
        return self._credentials

    def route(self) -> tuple[Sequence[Endpoint], TlsConfig | None] | None:
        """Return the endpoints and the TLS files, or None if they can't be read now."""
        with suppress(ValueError):
            access = self._read()
            tls = access.tls()
            return parse_endpoints(access.required_endpoints(), has_tls=tls is not None), tls
        return None

    def _read(self) -> Access:
        self._resolved = self._given.with_secret()
        return self._resolved


_Client = TypeVar("_Client", bound=_SecretConsumer)

# The first endpoints of each living client from `client_from_env`.  A client keeps its `FollowedSecret`.
_endpoints_of: Final[WeakKeyDictionary[FollowedSecret, Sequence[str]]] = WeakKeyDictionary()


def client_from_env(
    kind: Callable[..., _Client], prefix: bool | str | bytes = False, **options: object
) -> _Client:
    """Return a client of this kind that follows the Secret.  Raises ValueError."""
    given = Access.from_variables()
    resolved = given.with_secret()
    if prefix is True:
        prefix = _named_prefix(given)
    options |= {"tls": resolved.tls(), "credentials": resolved.credentials(), "prefix": prefix or ""}
    client = kind(resolved.required_endpoints(), **options)
    secret = FollowedSecret(given)
    secret.attach(client)
    _endpoints_of[secret] = resolved.endpoints
    return client


def endpoints_in_use() -> set[str]:
    """Return the endpoints that the living clients from `client_from_env` began with."""
    return {endpoint for endpoints in _endpoints_of.copy().values() for endpoint in endpoints}


def refuse_empty_variables() -> None:
    """Raise ValueError where the default would be another cluster, or no TLS."""
    for option in "ENDPOINTS", "CACERT", "CERT", "KEY":
        name = f"KVCTL_{option}" if f"KVCTL_{option}" in os.environ else f"ETCDCTL_{option}"
        if name in os.environ and not _split(os.environ[name]):
            raise ValueError(f"{name} is empty: give it a value, or unset it")


def _named_prefix(given: Access) -> str:
    if PREFIX_ENTRY in os.environ:
        return os.environ[PREFIX_ENTRY]
    folder = _folder()
    if folder is None or given.is_for_other_cluster(_split(*_read(folder, "endpoints"))):
        return ""
    # Without this error, the program's keys would move as soon as the Secret got the entry.
    if not (folder / PREFIX_ENTRY).exists():
        raise ValueError(
            f"the Secret at {folder} names no prefix, because its KVUser has none."
            f" Set the variable {PREFIX_ENTRY}"
        )
    return _read(folder, PREFIX_ENTRY)[0]


def _variable(name: str) -> str | None:
    return os.environ.get(f"KVCTL_{name}") or os.environ.get(f"ETCDCTL_{name}") or None


def _folder() -> Path | None:
    named = os.environ.get(FOLDER_VARIABLE)
    folder = Path(named or DEFAULT_FOLDER)
    if os.path.isdir(folder):
        return folder
    if named:
        raise ValueError(f"{FOLDER_VARIABLE} names {named}, which is not a folder")
    return None


def _read(folder: Path, *names: str) -> list[str]:
    """Return the contents of files.  A missing file counts as empty."""
    texts = []
    for name in names:
        try:
            texts.append((folder / name).read_text("utf-8-sig").rstrip("\r\n"))
        except FileNotFoundError:
            texts.append("")
        except (OSError, UnicodeError) as error:
            raise ValueError(f"can't read {folder / name}: {error}") from None
    return texts


def _split(text: str | None) -> list[str]:
    return (text or "").replace(",", " ").split()


def _addresses(endpoints: Sequence[str]) -> set[str]:
    return {endpoint.rpartition("://")[2].rstrip("/") for endpoint in endpoints}
