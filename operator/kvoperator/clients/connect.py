"""Connects to a cluster's members with the certificate and the user from its Secrets."""

import base64
import hashlib
import shutil
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from operator import attrgetter
from pathlib import Path
from typing import Final, NamedTuple

from cachetools import LRUCache
from kvclient.tokens import Credentials
from kvnode.pem import plain_certificates, plain_key

from kvoperator.clients.addresses import PodAddresses
from kvoperator.clients.kube import SECRETS, KubeApi
from kvoperator.clients.member import MemberApi, MemberClient
from kvoperator.clients.member_logins import MemberLogins
from kvoperator.clients.pem_limits import is_usable_key
from kvoperator.clients.tls import client_context
from kvoperator.errors import MemberError, SecretMissingError
from kvoperator.model.spec import EffectiveSpec

__all__ = ["ConnectMembers", "MemberConnector"]

ConnectMembers = Callable[[str, EffectiveSpec], Awaitable[MemberApi]]
"""Makes a client for the members of a cluster. Raises an error if it can't read the cluster's Secrets."""

_FILES: Final = ("ca.crt", "tls.crt", "tls.key")
_UNUSED_S: Final = 3600.0
"""Files that no pass has asked for in this time belong to a deleted cluster."""
_MAX_FOLDER_BYTES: Final = 128 << 20
"""Of all files together: about 10,000 ordinary clusters."""
_BLOCK_BYTES: Final = 4096


class _Folder(NamedTuple):
    digest: str
    path: Path
    size_bytes: int


class _Folders(LRUCache[tuple[str, str], _Folder]):
    """By the namespace and name of the Secret."""

    def __delitem__(self, key: tuple[str, str]) -> None:
        shutil.rmtree(self[key].path, ignore_errors=True)
        super().__delitem__(key)


class MemberConnector:
    """Makes member clients. The certificates of each Secret are kept in files until the Secret changes."""

    def __init__(
        self,
        kube: KubeApi,
        clock: Callable[[], float] = time.monotonic,
        addresses: PodAddresses | None = None,
    ) -> None:
        self._addresses = addresses
        self._clock = clock
        self._kube = kube
        self._logins = MemberLogins(clock)
        self._directory: Path | None = None
        self._folders = _Folders(_MAX_FOLDER_BYTES, getsizeof=attrgetter("size_bytes"))
        self._used_secrets: set[tuple[str, str]] = set()
        self._last_cleanup_s = clock()

    async def __call__(self, namespace: str, spec: EffectiveSpec) -> MemberApi:
        """Return a client for the members of a cluster in ``namespace``.

        Raises:
            MemberError: a Secret is missing, incomplete or invalid.
            KubeError: a Secret could not be read.
        """
        self._delete_unused()
        client_tls = spec.transport.client
        directory = None
        if spec.has_tls and client_tls.operator_secret is not None:
            directory = await self._files(namespace, client_tls.operator_secret, client_tls.authorities)
        if spec.auth_secret is None:
            return MemberClient(directory, logins=self._logins, addresses=self._addresses)
        content = await self._content(namespace, spec.auth_secret, ("username", "password"))
        try:
            user, password = (content[key].decode() for key in ("username", "password"))
        except UnicodeDecodeError as error:
            raise MemberError(f"username and password in Secret {spec.auth_secret} must be UTF-8") from error
        return MemberClient(directory, Credentials(user, password), self._logins, self._addresses)

    async def _content(self, namespace: str, name: str, keys: Sequence[str]) -> dict[str, bytes]:
        secret = await self._kube.get(SECRETS, namespace, name)
        if secret is None:
            raise SecretMissingError(
                f"Secret {name}, which the operator needs to connect to the members, does not exist"
            )
        data = secret.get("data") or {}
        missing = [key for key in keys if not data.get(key)]
        if missing:
            raise SecretMissingError(f"Secret {name} has no {' and no '.join(missing)}")
        return {key: base64.b64decode(data[key]) for key in keys}

    async def _files(self, namespace: str, name: str, more_authorities: str) -> Path:
        content = await self._content(namespace, name, _FILES)
        if more_authorities:
            content["ca.crt"] += f"\n{more_authorities}".encode()
        digest = hashlib.sha256(b"\0".join(content[file] for file in _FILES)).hexdigest()
        self._used_secrets.add((namespace, name))
        cached = self._folders.get((namespace, name))
        if cached is not None and cached.digest == digest:
            return cached.path
        if not is_usable_key(content["tls.key"]):
            raise MemberError(
                f"Secret {name} has no valid key in tls.key: it must be an ECDSA, Ed25519 or RSA key "
                "of at most 16384 bits, without a password"
            )
        # OpenSSL gets only what was checked. It might find another key or other certificates in the files.
        content = {
            file: plain_key(text) if file == "tls.key" else b"".join(plain_certificates(text))
            for file, text in content.items()
        }
        if self._directory is None:
            # mkdtemp makes the folder private. It is in the pod's own /tmp and disappears with the pod.
            self._directory = Path(tempfile.mkdtemp(prefix="kvoperator-tls-"))
        folder = Path(tempfile.mkdtemp(dir=self._directory))
        for file, text in content.items():
            (folder / file).write_bytes(text)
        try:
            client_context(folder)
        except OSError as error:
            shutil.rmtree(folder, ignore_errors=True)
            raise MemberError(
                f"Secret {name} has no valid certificates, or its tls.key doesn't fit its tls.crt: {error}"
            ) from error
        self._folders.pop((namespace, name), None)
        size_bytes = sum(len(text) + _BLOCK_BYTES for text in content.values())
        self._folders[namespace, name] = _Folder(digest, folder, size_bytes)
        return folder

    def _delete_unused(self) -> None:
        if self._clock() - self._last_cleanup_s > _UNUSED_S:
            for key in self._folders.keys() - self._used_secrets:
                del self._folders[key]
            self._used_secrets = set()
            self._last_cleanup_s = self._clock()

    def close(self) -> None:
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)
            self._directory = None
