"""TLS for `plain`, with `_ssl`.  `ssl` only wraps it, and would take half of a short command's time."""

import _socket
import _ssl

__all__ = ["TlsSocket"]


class TlsSocket(_socket.socket):
    """After `secure`, `sendall` and `recv` use TLS."""

    def secure(self, host: str, options: dict[str, str]) -> None:
        """Shake hands.  Refuse at least the servers that grpc refuses.  Raises OSError or LookupError."""
        try:
            context = _ssl._SSLContext(_ssl.PROTOCOL_TLS_CLIENT)
            context._set_alpn_protocols(b"\x02h2")  # type: ignore[attr-defined]  # private
            context._host_flags |= _ssl.HOSTFLAG_NEVER_CHECK_SUBJECT  # type: ignore[attr-defined]
            context.check_hostname = options.get("insecure-skip-tls-verify") != "true"
            context.verify_mode = _ssl.CERT_REQUIRED if context.check_hostname else _ssl.CERT_NONE
            if context.check_hostname:
                context.load_verify_locations(options["cacert"])
            if options.keys() & {"cert", "key"}:
                context.load_cert_chain(options["cert"], options["key"], password=b"")
            self._tls = context._wrap_socket(self, False, host)  # type: ignore[attr-defined]
            self._tls.do_handshake()
            if self._tls.selected_alpn_protocol() != "h2":
                raise OSError("the server hasn't agreed to HTTP/2")
        except (AttributeError, TypeError) as error:
            raise OSError("this Python's _ssl has other methods") from error

    def sendall(self, data: bytes) -> None:  # type: ignore[override]  # no flags
        while data:
            data = data[self._tls.write(data) :]

    def recv(self, size: int) -> bytes:  # type: ignore[override]
        try:
            return bytes(self._tls.read(size))
        except _ssl.SSLEOFError:
            return b""
