"""A client's TLS settings, from a folder with the files of a Secret."""

import ssl
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from kvclient import TlsConfig

__all__ = ["client_config", "client_context", "client_tls"]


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


@contextmanager
def client_tls(directory: Path | None, more_authorities: str) -> Iterator[TlsConfig | None]:
    """The TLS settings for a mounted Secret. ``more_authorities`` has further CAs to trust, as PEM."""
    if directory is None or not more_authorities:
        # Use the mounted ca.crt itself, because a copy would miss a rotation of the CA.
        yield None if directory is None else client_config(directory)
        return
    with tempfile.NamedTemporaryFile("w", suffix=".crt") as authorities:
        print((directory / "ca.crt").read_text(), more_authorities, sep="\n", file=authorities, flush=True)
        yield replace(client_config(directory), ca_file=Path(authorities.name))
