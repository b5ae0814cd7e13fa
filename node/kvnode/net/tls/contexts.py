"""TLS for clients and peers: contexts that reload changed files, and checks of certificates."""

import logging
import ssl
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from kvnode.config.settings import TlsConfig, TlsVersion
from kvnode.net.tls.failures import warn
from kvnode.net.tls.files import (
    CertificateError,
    as_file,
    file_stamp,
    read_certificates,
    read_key,
    trusts_any,
)
from kvnode.net.tls.names import common_name, is_for, names_of, serves
from kvnode.net.tls.openssl import accept_like_go
from kvnode.net.tls.revocation import RevocationList
from kvnode.net.tls.trust import TrustedCas

__all__ = [
    "CertificateCheck",
    "CertificateError",
    "DiallingContext",
    "ReloadingClientContext",
    "ReloadingContext",
    "admits_certificates_of",
    "client_context",
    "common_name",
    "file_stamp",
    "require_trusted",
    "server_context",
]

_VERSIONS = {TlsVersion.V1_2: ssl.TLSVersion.TLSv1_2, TlsVersion.V1_3: ssl.TLSVersion.TLSv1_3}

_KEEPING_OLD_FILES = "keeping the old TLS files, because the new ones can't be used"
_MISMATCH = "the key doesn't belong to the first certificate in the file"
#: Explanations, keyed by OpenSSL's name for the error.
_REASONS = {
    "KEY_VALUES_MISMATCH": _MISMATCH,
    "KEY_TYPE_MISMATCH": _MISMATCH,
    "NO_CERTIFICATE_ASSIGNED": _MISMATCH,
    "EE_KEY_TOO_SMALL": "the key is too small; RSA keys need at least 2048 bits",
    "CA_KEY_TOO_SMALL": "the key of a CA is too small; RSA keys need at least 2048 bits",
    "CA_MD_TOO_WEAK": "it is signed with SHA-1 or MD5, which can be forged",
}

log = logging.getLogger(__name__)


class DiallingContext(ssl.SSLContext):
    """A context for connecting to peers.  ``TlsStream`` asks it for a ``refusal`` after the handshake.

    ``refusal`` checks the host name, because OpenSSL's check refuses names that Go accepts, such as
    ``*.etcd``.
    """

    check: "CertificateCheck | None" = None

    def refusal(self, certificate: Mapping[str, Any], host: str) -> str:
        """Return why the server that was reached as ``host`` is refused, or an empty string."""
        if self.verify_mode == ssl.CERT_NONE:
            return ""
        if not serves(certificate, host):
            return f"certificate verify failed: it is valid for {names_of(certificate)}, not for {host}"
        return self.check.refusal(certificate) if self.check is not None else ""


def server_context(config: TlsConfig, protocols: Sequence[str] = ()) -> ssl.SSLContext:
    """Return the context for accepting connections.

    Args:
        config: Certificates, and whom to accept.
        protocols: Names that a client may choose from in the handshake (ALPN, RFC 7301).

    Raises:
        CertificateError: A file is missing or invalid, or the key doesn't match the certificate.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _configure_server(context, config, protocols)
    if config.trusted_ca_file is not None:
        _load_trusted(context, config.trusted_ca_file)
    _load_chain(context, config.cert_file, config.key_file)
    return context


def _configure_server(context: ssl.SSLContext, config: TlsConfig, protocols: Sequence[str]) -> None:
    _configure(context, config)
    if config.trusted_ca_file is not None:
        # As in etcd, a configured CA makes certificates mandatory, even without --client-cert-auth.
        context.verify_mode = ssl.CERT_OPTIONAL if config.is_certificate_optional else ssl.CERT_REQUIRED
        # Tickets would let a session resume after its CA has been replaced.
        context.options |= ssl.OP_NO_TICKET
        context.num_tickets = 0
    if protocols:
        context.set_alpn_protocols(list(protocols))


def client_context(config: TlsConfig | None) -> ssl.SSLContext:
    """Return the context for connecting to peers; it presents this member's certificate.

    Raises:
        CertificateError: A file is missing or invalid, or the key doesn't match the certificate.
    """
    context = DiallingContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    if config is None:
        _verify_like_go(context)
        context.load_default_certs()
        return context
    _configure(context, config)
    if config.trusted_ca_file is not None:
        _load_trusted(context, config.trusted_ca_file)
    if config.is_self_signed:
        context.verify_mode = ssl.CERT_NONE
    elif config.trusted_ca_file is None:
        context.load_default_certs()
    _load_chain(
        context, config.client_cert_file or config.cert_file, config.client_key_file or config.key_file
    )
    context.check = CertificateCheck(config)
    return context


def _verify_like_go(context: ssl.SSLContext) -> None:
    # Every certificate in the CA file is a trust anchor, not only a root.  ``tls.chain`` checks that the
    # anchor may issue certificates.
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
    accept_like_go(context)


def _configure(context: ssl.SSLContext, config: TlsConfig) -> None:
    _verify_like_go(context)
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.minimum_version = _VERSIONS[config.min_version]
    if config.max_version is not None:
        context.maximum_version = _VERSIONS[config.max_version]
    if config.cipher_suites:
        # Only TLS 1.3 suites have names that begin with "TLS_", and ``set_ciphers`` doesn't configure them.
        tls_1_2_suites = [name for name in config.cipher_suites if not name.startswith("TLS_")]
        if tls_1_2_suites:
            try:
                context.set_ciphers(":".join(tls_1_2_suites))
            except ssl.SSLError as error:
                raise CertificateError(
                    f"none of the cipher suites {', '.join(tls_1_2_suites)} is known to {ssl.OPENSSL_VERSION}"
                ) from error
        else:
            context.minimum_version = ssl.TLSVersion.TLSv1_3


def _load_trusted(context: ssl.SSLContext, path: Path) -> None:
    trusted = read_certificates(path)
    if not trusted:
        # Not an error, because etcd also starts with such a file.  It is read again when it changes.
        warn("no certificate will be trusted", f"the CA file {path} has no certificate in PEM format (UTF-8)")
        return
    try:
        with as_file(trusted, path) as file:
            context.load_verify_locations(file)
    except OSError as error:
        raise CertificateError(f"cannot use CA {path}: {_reason(error)}") from error


def _load_chain(context: ssl.SSLContext, cert_file: Path, key_file: Path) -> None:
    try:
        chain, key = read_certificates(cert_file), read_key(key_file)
        if not chain:
            raise CertificateError(
                f"{cert_file} has no certificate in PEM format (-----BEGIN CERTIFICATE-----, in UTF-8)"
            )
        with as_file(chain, cert_file) as chain_path, as_file(key, key_file) as key_path:
            # Without a password, OpenSSL could ask for one on the terminal.
            context.load_cert_chain(chain_path, key_path, password=b"")
    except (OSError, CertificateError) as error:
        raise CertificateError(
            f"cannot use certificate {cert_file} with key {key_file}: {_reason(error)}"
        ) from error


def _reason(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return (
            _REASONS.get(error.reason) or f"the content is damaged or not supported ({error.reason or 'PEM'})"
        )
    return getattr(error, "strerror", None) or str(error)


def require_trusted(config: TlsConfig) -> None:
    """Raise ``CertificateError`` if the CA file has no certificate, for example while it is being written."""
    if config.trusted_ca_file is not None and not read_certificates(config.trusted_ca_file):
        raise CertificateError(
            f"the CA file {config.trusted_ca_file} has no certificate in PEM format (UTF-8)"
        )


class _HandshakeContext(ssl.SSLContext):
    """The context in which a server's handshakes begin.  It prevents TLS 1.2 session resumption.

    A resumed session skips the verification of the client's certificate, so ``tls.chain`` refuses it.
    OpenSSL caches sessions in this context, and ``ssl`` can't turn that off.  So as soon as the cache has a
    session, new connections get a fresh context with an empty cache, which forces a full handshake.
    """

    renew: Callable[[], ssl.SSLContext]
    _successor: ssl.SSLContext | None = None

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        context = self._successor or self
        if self.verify_mode != ssl.CERT_NONE and context.session_stats()["number"]:
            context = self._successor = self.renew()
        connection = ssl.SSLContext.wrap_bio(context, *arguments, **options)
        # Keep the context alive for as long as the connection.  If the client sends a second ClientHello,
        # OpenSSL calls this context's SNI callback again.
        vars(connection)["handshake_context"] = context
        return connection


class ReloadingContext:
    """A server's context, which reloads changed files before each handshake.

    Rotation replaces the files one after another, so key and certificate may not match for a moment.  Until
    they do, the old ones stay in use.
    """

    def __init__(self, config: TlsConfig, protocols: Sequence[str] = ()) -> None:
        """``protocols`` are names that a client may choose from (ALPN)."""
        self._config = config
        self._protocols = protocols
        self._files = (config.cert_file, config.key_file, config.trusted_ca_file)
        self._stamp = file_stamp(self._files)
        self._current = server_context(config, protocols)
        #: Passed to the server once; each handshake switches to the context that is current then.
        self.context = self._new_handshake_context()

    def _new_handshake_context(self) -> ssl.SSLContext:
        context = _HandshakeContext(ssl.PROTOCOL_TLS_SERVER)
        _configure_server(context, self._config, self._protocols)
        context.sni_callback = self._switch
        context.renew = self._new_handshake_context
        return context

    def refresh(self) -> None:
        """Reload changed files; existing connections keep their certificates."""
        try:
            stamp = file_stamp(self._files)
            if stamp != self._stamp:
                require_trusted(self._config)
                self._current = server_context(self._config, self._protocols)
                self._stamp = stamp
                log.info("reloaded the TLS files", extra={"cert_file": str(self._config.cert_file)})
        except CertificateError as error:
            warn(_KEEPING_OLD_FILES, str(error))

    def _switch(self, connection: ssl.SSLObject, name: str | None, context: ssl.SSLContext) -> None:
        # Called in every handshake, even if the client sends no server name.
        self.refresh()
        connection.context = self._current


class ReloadingClientContext:
    """The context for connecting to peers, which reloads changed files before each connection."""

    def __init__(self, config: TlsConfig | None) -> None:
        self._config = config
        self._files: tuple[Path | None, ...] = ()
        if config is not None:
            self._files = (
                config.client_cert_file or config.cert_file,
                config.client_key_file or config.key_file,
                config.trusted_ca_file,
            )
        self._stamp = file_stamp(self._files)
        self._context = client_context(config)

    def current(self) -> ssl.SSLContext:
        """Return the context for the next connection."""
        try:
            stamp = file_stamp(self._files)
            if stamp != self._stamp and self._config is not None:
                require_trusted(self._config)
                self._context = client_context(self._config)
                self._stamp = stamp
        except CertificateError as error:
            warn(_KEEPING_OLD_FILES, str(error))
        return self._context


class CertificateCheck:
    """Checks beyond the verification by OpenSSL; ``certificate`` is a dict as ``ssl`` returns it."""

    def __init__(self, config: TlsConfig) -> None:
        self._config = config
        self.revoked = RevocationList(config.crl_file) if config.crl_file is not None else None
        self.trusted = TrustedCas(config.trusted_ca_file) if config.trusted_ca_file is not None else None

    def refusal(self, certificate: Mapping[str, Any] | None) -> str:
        """Return why the certificate's owner is refused, or an empty string."""
        if self.revoked is not None and certificate:
            self.revoked.refresh()
            if reason := self.revoked.refusal(certificate):
                return reason
        return _name_refusal(self._config, certificate)


def _name_refusal(config: TlsConfig, certificate: Mapping[str, Any] | None) -> str:
    if not config.allowed_common_names and not config.allowed_hostnames:
        return ""
    if not certificate:
        return "client certificate authentication failed: no certificate"
    name = common_name(certificate) or ""
    if config.allowed_common_names and name not in config.allowed_common_names:
        return f"client certificate authentication failed: common name {[name]} is not allowed"
    if config.allowed_hostnames and not any(is_for(certificate, host) for host in config.allowed_hostnames):
        names = names_of(certificate)
        return f"client certificate authentication failed: none of its host names is allowed: {names}"
    return ""


def admits_certificates_of(peers: TlsConfig | None, clients: TlsConfig | None) -> bool:
    """Return whether anyone with a client certificate could act as a member, because of a common CA."""
    if peers is None or clients is None or peers.allowed_common_names or peers.allowed_hostnames:
        return False
    if peers.trusted_ca_file is None or clients.trusted_ca_file is None:
        return False
    return trusts_any(read_certificates(peers.trusted_ca_file), read_certificates(clients.trusted_ca_file))
