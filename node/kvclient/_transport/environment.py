"""Finds endpoints and credentials in environment variables, and in a mounted Secret (`_base.secret`)."""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol, Self, TypeVar
from weakref import WeakKeyDictionary

from kvclient._base import secret
from kvclient._base.receipt_keys import NESTED_RECEIPTS
from kvclient._base.secret_entries import PREFIX_ENTRY, RECEIPTS_ENTRY
from kvclient._transport.endpoints import Endpoint, parse_endpoints
from kvclient.tls import TlsConfig
from kvclient.tokens import Credentials

__all__ = ["Access", "FollowedSecret", "client_from_env", "endpoints_in_use", "refuse_empty_variables"]

#: The fields of `Access` that a Secret can fill, by the names of kvctl's options.
_FIELDS: Final = {
    "user": "user",
    "password": "password",
    "cacert": "ca_file",
    "cert": "cert_file",
    "key": "key_file",
}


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
            endpoints=secret.split(_variable("ENDPOINTS")),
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
        given = {
            option: value for option, field in _FIELDS.items() if (value := getattr(self, field)) is not None
        }
        endpoints, options = secret.completed(list(self.endpoints), given)
        changes: dict[str, Any] = {
            field: options.get(option)
            for option, field in _FIELDS.items()
            if options.get(option) != given.get(option)
        }
        if endpoints != list(self.endpoints):
            changes["endpoints"] = endpoints
        if folder := self.secret_folder():
            changes["receipts_under"] = secret.read(folder, RECEIPTS_ENTRY)[0] or self.receipts_under
        return replace(self, **changes)

    def secret_folder(self) -> str | None:
        """Return where the Secret is mounted, unless it is for another cluster.  Raises ValueError."""
        folder = secret.folder()
        own = secret.split(*secret.read(folder, "endpoints")) if folder else []
        return folder if secret.applies_to(list(self.endpoints), own) else None

    def has_endpoints_of_secret(self) -> bool:
        """Whether the endpoints come from the Secret, as a file or as a variable.  Raises ValueError."""
        own, given = secret.completed([], {})[0], list(self.endpoints)
        return bool(own) and not secret.are_explicit(given) and secret.applies_to(given, own)

    def required_endpoints(self) -> Sequence[str]:
        """Raises ValueError if there are none."""
        if not self.endpoints:
            folder = secret.folder() or secret.DEFAULT_FOLDER
            raise ValueError(
                f"found no endpoints: mount the Secret of a KVUser at {folder},"
                f" name its folder in {secret.FOLDER_VARIABLE}, or set KVCTL_ENDPOINTS, as `kvctl dev`"
                " prints it. With pytest, import the program inside a test that has the fixture kvcluster_env"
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
    followed = FollowedSecret(given)
    followed.attach(client)
    _endpoints_of[followed] = resolved.endpoints
    return client


def endpoints_in_use() -> set[str]:
    """Return the endpoints that the living clients from `client_from_env` began with."""
    return {endpoint for endpoints in _endpoints_of.copy().values() for endpoint in endpoints}


def refuse_empty_variables() -> None:
    """Raise ValueError where the default would be another cluster, or no TLS."""
    for option in "ENDPOINTS", "CACERT", "CERT", "KEY":
        name = f"KVCTL_{option}" if f"KVCTL_{option}" in os.environ else f"ETCDCTL_{option}"
        if name in os.environ and not secret.split(os.environ[name]):
            raise ValueError(f"{name} is empty: give it a value, or unset it")


def _named_prefix(given: Access) -> str:
    if PREFIX_ENTRY in os.environ:
        return os.environ[PREFIX_ENTRY]
    if (folder := given.secret_folder()) is None:
        return ""
    # Without this error, the program's keys would move as soon as the Secret got the entry.
    if not os.path.exists(os.path.join(folder, PREFIX_ENTRY)):
        raise ValueError(
            f"the Secret at {folder} names no prefix, because its KVUser has none."
            f" Set the variable {PREFIX_ENTRY}"
        )
    return secret.read(folder, PREFIX_ENTRY)[0]


def _variable(name: str) -> str | None:
    return os.environ.get(f"KVCTL_{name}") or os.environ.get(f"ETCDCTL_{name}") or None
