"""Certificate authorities for tests, and the ordinary certificates that they issue, as files."""

import ssl
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from kvtest import pki
from kvtest.processes import MemberFiles

__all__ = ["TestAuthority", "homemade_server"]


class TestAuthority:
    """A certificate authority that keeps its files in one directory."""

    __test__ = False  # Otherwise pytest would collect it, because of its name.

    def __init__(self, directory: Path, name: str = "test authority") -> None:
        key = pki.new_key()
        identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
        critical = x509.BasicConstraints(True, None), pki.key_usage("key_cert_sign", "crl_sign")
        self._ca = pki.issue(name, None, identifier, critical=critical, key=key, days=(-7, 2))
        self._issued: dict[Path, pki.Issued] = {}
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True)
        self.ca_file = self._write("ca.crt", self._ca.pem)

    def issue(
        self, common_name: str, *, hosts: Sequence[str] = ("localhost", "127.0.0.1"), valid_days: int = 2
    ) -> MemberFiles:
        """Issue a certificate for servers and clients, valid for ``hosts`` (names or addresses).

        Without ``hosts``, it has only a common name.  With ``valid_days`` 0 or less, it has already expired.
        """
        leaf = pki.issue(
            common_name,
            self._ca,
            x509.AuthorityKeyIdentifier.from_issuer_public_key(self._ca.key.public_key()),
            x509.ExtendedKeyUsage([pki.SERVER, pki.CLIENT]),
            *([pki.hosts(*hosts)] if hosts else []),
            critical=[x509.BasicConstraints(False, None)],
            days=(-7, valid_days),
        )
        cert_file = self._write(f"{common_name or 'anonymous'}.crt", leaf.pem)
        key_file = self._write(f"{common_name or 'anonymous'}.key", leaf.key_pem())
        self._issued[cert_file] = leaf
        return MemberFiles(ca_file=self.ca_file, cert_file=cert_file, key_file=key_file)

    def revoke(self, *files: MemberFiles, is_pem: bool = True) -> Path:
        """Write a revocation list that contains exactly these certificates."""
        revoked = [self._issued[each.cert_file] for each in files]
        return self._write("revoked.crl", pki.revocation_list(self._ca, revoked, is_pem=is_pem))

    def _write(self, name: str, content: bytes) -> Path:
        (self._directory / name).write_bytes(content)
        return self._directory / name


def homemade_server(directory: Path) -> tuple[ssl.SSLContext, Path]:
    """Return a server's context and its CA's file.  They lack extensions that Python 3.13 asks for."""
    root = pki.authority()
    leaf = pki.issue("server", root, pki.hosts("127.0.0.1"))
    (directory / "ca.crt").write_bytes(root.pem)
    (directory / "server.pem").write_bytes(leaf.pem + leaf.key_pem())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem")
    return context, directory / "ca.crt"
