"""TLS for ``--rpc=grpcio``, where grpcio's C library ("gRPC's core") does the handshake.

That library takes PEM data instead of an SSL context, so ``CertificateFiles`` reads and reloads the files.
The revocation list and the allowed names are checked for each call, by ``CallerCheck``.
"""

import asyncio
from collections.abc import Awaitable, Iterable, Mapping
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, NamedTuple, TypeVar

from kvnode import pem
from kvnode.api.port import RpcError
from kvnode.config.settings import TlsConfig, TlsVersion
from kvnode.net.tls.chain import ChainError, is_anchored, traced_chain, traced_issuers
from kvnode.net.tls.contexts import (
    CertificateCheck,
    CertificateError,
    file_stamp,
    require_trusted,
    server_context,
)
from kvnode.net.tls.failures import log_rejected, warn
from kvnode.net.tls.files import read_certificates, read_key
from kvnode.net.tls.names import common_name, describe
from kvnode.status import StatusCode

__all__ = ["CallerCheck", "CertificateFiles", "Certificates", "caller_name"]

AnswerT = TypeVar("AnswerT")


class Certificates(NamedTuple):
    """Contents of certificate files (PEM)."""

    chain: bytes
    key: bytes
    trusted_ca: bytes | None


class CallerCheck:
    """``CertificateCheck`` for gRPC's core, which passes the caller's certificate as PEM with each call."""

    def __init__(self, config: TlsConfig) -> None:
        self._check = CertificateCheck(config)
        self._has_restrictions = bool(
            config.crl_file or config.allowed_hostnames or config.allowed_common_names
        )
        #: Each version of the CA file, newest first.  Open connections may have been verified with an older
        #: version.
        self._ca_file_versions: tuple[frozenset[bytes], ...] = ()

    def trust(self, content: bytes) -> None:
        """Record the CAs that gRPC's core verifies new connections with.  Also called from gRPC's threads."""
        newest = frozenset(pem.certificates_in(content))
        self._ca_file_versions = (newest, *(older for older in self._ca_file_versions if older != newest))

    def refusal(self, auth_context: Mapping[str, Iterable[bytes]]) -> str:
        """Return why a caller is refused, or an empty string.

        Args:
            auth_context: the call's ``auth_context()``, with the verified certificate if there is one.
        """
        if not self._has_restrictions:
            return ""
        if b"ssl" not in auth_context.get("transport_security_type", ()):
            return ""  # an http URL, where nobody has a certificate
        try:
            return self._check.refusal(self._caller(auth_context))
        except ChainError as error:
            return f"--rpc=grpcio can't check the client's CAs against the revocation list: {error}"
        except ValueError as error:
            return f"the client's certificate can't be read: {error}"

    async def while_trusted(
        self, auth_context: Mapping[str, Iterable[bytes]], address: str, serving: Awaitable[AnswerT]
    ) -> AnswerT:
        """Await a call that ``refusal`` has just admitted.

        Raises:
            RpcError: The call was cancelled, because its certificate was revoked or its CA removed.
        """
        if not auth_context.get("x509_pem_cert"):
            return await serving
        revoked, trusted = self._check.revoked, self._check.trusted
        call = _WatchedCall(auth_context, address, self._ca_file_versions)
        try:
            async with call.limit:
                if revoked is not None and (certificate := self._caller(auth_context)):
                    revoked.watch(call, certificate, partial(call.cut_off, code=StatusCode.UNAUTHENTICATED))
                if trusted is not None:
                    trusted.watch(call, is_peer=False)
                return await serving
        except TimeoutError:
            if call.error is None:
                raise
            raise call.error from None
        finally:
            for watcher in revoked, trusted:
                if watcher is not None:
                    watcher.forget(call)

    def _caller(self, auth_context: Mapping[str, Iterable[bytes]]) -> Mapping[str, Any] | None:
        if self._check.revoked and (content := b"".join(auth_context.get("x509_pem_cert", ()))):
            return _with_issuers(
                content, b"".join(auth_context.get("x509_pem_cert_chain", ())), self._ca_file_versions
            )
        return _certificate(auth_context)


class _WatchedCall:
    """A running call that is cancelled if its certificate is revoked or its CA is removed.

    The certificate checks normally close the client's connection.  gRPC's core offers no way to do that, so
    this object has the methods of a connection, and ends only the call.
    """

    def __init__(
        self,
        auth_context: Mapping[str, Iterable[bytes]],
        address: str,
        versions: tuple[frozenset[bytes], ...],
    ) -> None:
        self._auth_context = auth_context
        self._address = address
        self._versions = versions
        #: A timeout without a deadline.  ``cut_off`` makes it expire to cancel the call.
        self.limit = asyncio.timeout(None)
        self.error: RpcError | None = None

    def is_anchored_in(self, trusted: frozenset[bytes]) -> bool:
        leaf = pem.certificates_in(b"".join(self._auth_context["x509_pem_cert"]))[0]
        sent = frozenset(pem.certificates_in(b"".join(self._auth_context.get("x509_pem_cert_chain", ()))))
        for version in self._versions:
            with suppress(ChainError):
                if chain := traced_chain(leaf, sent, version):
                    return is_anchored(chain, trusted)
        # The chain is unknown, so any CA that was ever trusted may be its issuer.  All must still be trusted.
        return all(is_anchored([ca], trusted) for version in self._versions for ca in version)

    def retire(self) -> None:
        """Do nothing: all connections have a maximum age."""

    def cut_off(self, reason: str, code: StatusCode = StatusCode.UNAVAILABLE) -> None:
        if self.error is None:
            self.error = RpcError(code, reason)
            log_rejected("client", self._address, reason)
            self.limit.reschedule(0)


@lru_cache(maxsize=1000)
def _with_issuers(content: bytes, chain: bytes, versions: tuple[frozenset[bytes], ...]) -> Mapping[str, Any]:
    """Describe a client certificate and the CAs that issued it.

    gRPC's core reports the chain that the client sent, not the chain that it verified.  So the chain is
    rebuilt here against each version of the CA file.
    """
    certificate, sent = pem.certificates_in(content)[0], frozenset(pem.certificates_in(chain))
    for trusted in versions:
        if (issuers := traced_issuers(certificate, sent, trusted)) is not None:
            return {**describe(content), "issuers": issuers}
    raise ChainError("a CA in its chain is missing or can't be read; use --rpc=http2")


def caller_name(auth_context: Mapping[str, Iterable[bytes]]) -> str | None:
    """Return the last common name in a caller's verified certificate. gRPC's core would use the first."""
    try:
        return common_name(_certificate(auth_context))
    except ValueError:
        return None


def _certificate(auth_context: Mapping[str, Iterable[bytes]]) -> Mapping[str, Any] | None:
    content = next(iter(auth_context.get("x509_pem_cert", ())), b"")
    return _describe(content) if content else None


#: The cache needs one entry per client certificate.
_describe = lru_cache(maxsize=1000)(describe)


class CertificateFiles:
    """Reads certificate files, and reads them again when one has changed."""

    def __init__(self, config: TlsConfig) -> None:
        """Raises ``CertificateError`` for options that gRPC's core does not support."""
        _refuse_unknown_options(config)
        self.config = config
        self._stamp: tuple[tuple[int, int, int], ...] | None = None

    @property
    def wants_client_certificate(self) -> bool:
        """As in etcd, naming a CA is enough to ask clients for certificates."""
        return self.config.client_cert_auth or self.config.trusted_ca_file is not None

    def read(self) -> Certificates:
        """Return the current contents of the files.

        Raises:
            CertificateError: A file is missing or unreadable, or the key is not the certificate's.
        """
        stamp = self._current_stamp()
        config = self.config
        ca_file = config.trusted_ca_file
        require_trusted(config)
        # Only validates the files.
        server_context(config)
        trusted = read_certificates(ca_file) if ca_file is not None else None
        contents = Certificates(read_certificates(config.cert_file), read_key(config.key_file), trusted)
        self._stamp = stamp
        return contents

    def read_if_changed(self) -> Certificates | None:
        """Return new contents, or None if the files are unchanged, or invalid at the moment.

        Rotation replaces the files one after another, so key and certificate may not match for a moment.
        Until they do, the old ones stay in use.
        """
        try:
            if self._current_stamp() == self._stamp:
                return None
            return self.read()
        except CertificateError as error:
            warn("keeping the old TLS files, because the new ones can't be used", str(error))
            return None

    def _current_stamp(self) -> tuple[tuple[int, int, int], ...]:
        config = self.config
        return file_stamp((config.cert_file, config.key_file, config.trusted_ca_file))


def _refuse_unknown_options(config: TlsConfig) -> None:
    given = {
        "--client-cert-optional": config.is_certificate_optional,
        # TLS 1.2 suites reach gRPC's core through GRPC_SSL_CIPHER_SUITES.  A list with only TLS 1.3 suites
        # (``TLS_...``) is not supported.
        "--cipher-suites": bool(config.cipher_suites)
        and all(name.startswith("TLS_") for name in config.cipher_suites),
        "--tls-min-version": config.min_version is not TlsVersion.V1_2,
        "--tls-max-version": config.max_version is TlsVersion.V1_2,
    }
    flags = [flag for flag, is_given in given.items() if is_given]
    if flags:
        raise CertificateError(f"--rpc=grpcio does not support {', '.join(flags)}")
