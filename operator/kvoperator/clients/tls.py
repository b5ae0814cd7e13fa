"""A client's TLS settings, from a folder with the files of a Secret."""

import ssl
from pathlib import Path

from kvclient import TlsConfig

__all__ = ["client_config", "client_context"]


def client_config(directory: Path) -> TlsConfig:
    """The settings for gRPC."""
    return TlsConfig(
        ca_file=directory / "ca.crt", cert_file=directory / "tls.crt", key_file=directory / "tls.key"
    )


def client_context(directory: Path) -> ssl.SSLContext:
    """The settings for HTTP. Raises OSError if the files can't be used."""
    context = ssl.create_default_context(cafile=directory / "ca.crt")
    # Like the members: an intermediate CA may end a chain, and Python 3.13's strict checks are off.
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
    # An encrypted key is an error: without a password here, OpenSSL would ask for one on the terminal.
    context.load_cert_chain(directory / "tls.crt", directory / "tls.key", password="")
    return context
