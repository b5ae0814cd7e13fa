"""Finds revoked certificates, and ends the connections and calls that were opened with them."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from kvnode.base.poller import Poller
from kvnode.net.tls.failures import warn
from kvnode.net.tls.files import CertificateError, file_stamp, read_revoked

__all__ = ["RevocationList"]

#: How often to look for a new list while connections or calls are open.
POLL_INTERVAL_S = 1.0


class RevocationList:
    """Serial numbers of revoked certificates, read again when the file changes."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stamp = file_stamp((path,))
        self._issuers_by_serial = read_revoked(path)
        self._watched: dict[object, tuple[Mapping[str, Any], Callable[[str], None]]] = {}
        #: The keys in ``_watched`` that haven't been checked since the list was reloaded.
        self._unchecked: set[object] = set()
        self._poller = Poller()

    def refresh(self) -> None:
        """Read the file if it has changed."""
        try:
            stamp = file_stamp((self._path,))
            if stamp != self._stamp:
                self._issuers_by_serial = read_revoked(self._path)
                self._stamp = stamp
                self._unchecked = set(self._watched)
        except CertificateError as error:
            # Keep the old list.  Newly revoked certificates are accepted until the file can be read again.
            warn(
                "keeping the old list of revoked certificates, because the new one can't be read", str(error)
            )

    def refusal(self, certificate: Mapping[str, Any]) -> str:
        """Return a reason if the list that was last read names the certificate or a CA in its chain."""
        serial = self._find_revoked_serial(certificate)
        return f"certificate serial {serial} revoked" if serial else ""

    def watch(self, key: object, certificate: Mapping[str, Any], end: Callable[[str], None]) -> None:
        """Call ``end`` with the reason if a later list revokes the certificate before ``forget(key)``."""
        self._watched[key] = certificate, end
        self._poller.start(POLL_INTERVAL_S, self._poll)

    def forget(self, key: object) -> None:
        self._watched.pop(key, None)
        self._unchecked.discard(key)
        if not self._watched:
            self._poller.stop()

    def _poll(self) -> None:
        self.refresh()
        while self._unchecked:
            key = self._unchecked.pop()
            certificate, end = self._watched[key]
            if reason := self.refusal(certificate):
                self.forget(key)
                end(reason)

    def _find_revoked_serial(self, certificate: Mapping[str, Any]) -> str:
        serial: str = certificate.get("serialNumber", "0")
        if int(serial, 16) in self._issuers_by_serial:
            return serial
        for serial, issuer in certificate.get("issuers", ()):
            # Serial numbers are unique only per issuer.  So a CA in the chain counts as revoked only if the
            # CRL with its serial number comes from that CA's issuer.
            crl_issuers = self._issuers_by_serial.get(int(serial, 16))
            if crl_issuers and {value for part in issuer for _, value in part} in crl_issuers:
                return serial
        return ""
