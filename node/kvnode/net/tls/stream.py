"""A TLS layer between a transport and a protocol that adds no event loop iterations and no buffers.

Received data is decrypted and passed on at once.  Written data is encrypted and goes straight to the
transport below, which does all the buffering.  uvloop's own TLS has more buffers: with it, an idle
connection takes 43 KiB instead of 12, and an echo of 100 bytes 4 % more CPU.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from kvnode.net.tls.chain import ChainError, checked_issuers, is_anchored, issuers_above, verified_chain
from kvnode.net.tls.contexts import CertificateCheck, DiallingContext
from kvnode.net.tls.detection import OnlyPlain, PlainOrTls
from kvnode.net.tls.failures import explain, log_dial_failure, log_rejected
from kvnode.net.tls.openssl import take_refused

__all__ = ["HANDSHAKE_TIMEOUT_S", "TlsStream", "accepting"]

#: Connections that don't complete the handshake in this time are closed.
HANDSHAKE_TIMEOUT_S: Final = 10.0
#: More than a TLS record can contain (RFC 8446 section 5.1), so that no read leaves data in OpenSSL's memory.
READ_BYTES: Final = 17 * 1024
#: Maximum number of bytes to pass through OpenSSL at once, because its buffers never shrink again.
CHUNK_BYTES: Final = 64 * 1024

_CLOSED_IN_HANDSHAKE: Final = (
    "the other side closed the connection during the TLS handshake;"
    " it may not use TLS, or not accept this member's certificate"
)


class TlsStream:
    """A protocol for the transport below, and a transport for the protocol above.

    It does not inherit from ``asyncio.Protocol`` and ``asyncio.Transport``, because a compiled class can't
    have an interpreted base.  The protocol above learns of the connection when the handshake is done.
    """

    def __init__(
        self,
        protocol: Any,
        context: ssl.SSLContext,
        server_name: str | None = None,
        established: asyncio.Future[None] | None = None,
        endpoint: str = "client",
        check: CertificateCheck | None = None,
    ) -> None:
        """Create the stream; the handshake begins once it is connected.

        Args:
            protocol: The protocol above.
            context: Certificates, and whom to trust.
            server_name: For a client, the server's name or address.  None means that this side is the server.
            established: Receives the result of the handshake.
            endpoint: For a server's log, who is expected to connect: ``client`` or ``peer``.
            check: For a server, the check that its protocol applies to callers.  The stream uses it to close
                if the other side's certificate is later revoked or its CA removed.  A client uses the check
                of its context.
        """
        if isinstance(context, DiallingContext):
            check = context.check
        self._revocation_list = check.revoked if check is not None else None
        self._trusted_cas = check.trusted if check is not None else None
        self._context = context
        self._server_name = server_name
        self._endpoint = endpoint
        self._peer: Any = None
        #: Whether a handshake is under way.  Port scans and TCP probes never begin one, and aren't logged.
        self._handshake_started = server_name is not None
        self._protocol = protocol
        self._established = established
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming,
            self._outgoing,
            server_side=server_name is None,
            server_hostname=None if server_name is None else server_name.removesuffix("."),
        )
        # Bypass the wrappers in ``SSLObject``, which cost an interpreted call for each record.
        inner = self._tls._sslobj  # type: ignore[attr-defined]
        self._read: Callable[[int], bytes] = inner.read
        self._write: Callable[[bytes | memoryview], int] = inner.write
        self._certificate: Any = None
        self._transport: Any = None
        self._timer: asyncio.TimerHandle | None = None
        #: Whether the protocol above knows of the connection.
        self._is_open = False
        #: Whether nothing more is written or passed on.
        self._is_closing = False
        #: Whether the other side has sent its close_notify.  This side may still write.
        self._is_half_closed = False
        self._is_reading_paused = False
        self._is_writing_paused = False

    # The methods of a protocol.

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._peer = transport.get_extra_info("peername")
        self._timer = asyncio.get_running_loop().call_later(HANDSHAKE_TIMEOUT_S, self._timed_out)
        self._do_handshake()

    def connection_lost(self, error: Exception | None) -> None:
        if error is not None:
            self._log_failed_handshake(_CLOSED_IN_HANDSHAKE)
        self._is_closing = True
        self._stop_timer()
        self._forget_certificate()
        self._fail_handshake(error or ConnectionResetError("connection lost during the TLS handshake"))
        if self._is_open:
            self._is_open = False
            self._protocol.connection_lost(error)

    def data_received(self, data: bytes) -> None:
        if self._is_closing or self._is_half_closed:
            return
        self._handshake_started = True
        if len(data) <= CHUNK_BYTES:
            self._incoming.write(data)
            self._receive()
            return
        parts: list[bytes] = []
        with memoryview(data) as view:
            for start in range(0, len(data), CHUNK_BYTES):
                self._incoming.write(view[start : start + CHUNK_BYTES])
                if not self._decrypt(parts):
                    break
        self._deliver(parts)

    def eof_received(self) -> bool | None:
        """Pass EOF on, even without a close_notify.  Close, unless the protocol above has more to send."""
        if self._is_open and not self._is_closing and self._protocol.eof_received():
            return True
        self._log_failed_handshake(_CLOSED_IN_HANDSHAKE)
        return None

    def pause_writing(self) -> None:
        self._is_writing_paused = True
        if self._is_open:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._is_writing_paused = False
        if self._is_open:
            self._protocol.resume_writing()

    # The handshake.

    def _do_handshake(self) -> None:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush_outgoing()
            return
        except ssl.SSLError as error:
            self._close_with_alert(error)
            return
        refusal = self._read_certificate()
        if refusal:
            self._close_with_alert(ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, refusal))
            return
        self._stop_timer()
        self._flush_outgoing()
        self._is_open = True
        self._watch_certificate()
        established = self._established
        if established is not None and not established.done():
            established.set_result(None)
        self._protocol.connection_made(self)
        if self._is_writing_paused:
            self._protocol.pause_writing()

    def _read_certificate(self) -> str:
        """Store and check the other side's certificate.  Return why it is refused, or an empty string."""
        try:
            certificate: Any = self._tls.getpeercert()
            if certificate:
                certificate["issuers"] = checked_issuers(self._tls)
                if self._revocation_list is not None:
                    certificate["issuers"] += issuers_above(self._tls)
                    # Reload before ``watch``, or a revoked caller would be cut off without an error message.
                    self._revocation_list.refresh()
        except ChainError as refused:
            return f"certificate verify failed: {refused}"
        except (ValueError, ssl.SSLError) as error:
            return f"the other side's certificate can't be read: {error}"
        self._certificate = certificate
        context = self._context
        name = self._server_name
        if name is not None and isinstance(context, DiallingContext):
            return context.refusal(certificate or {}, name)
        return ""

    def _log_failure(self, reason: str) -> None:
        name = self._server_name
        peer = self._peer
        if name is None:
            log_rejected(self._endpoint, peer, reason)
        else:
            log_dial_failure(f"{name}:{peer[1]}" if isinstance(peer, tuple) else str(peer), reason)

    def _log_failed_handshake(self, reason: str) -> None:
        if self._handshake_started and not self._is_open and not self._is_closing:
            self._log_failure(reason)

    def _timed_out(self) -> None:
        self._log_failed_handshake("the TLS handshake took too long")
        self._fail_handshake(TimeoutError("TLS handshake took too long"))
        self.abort()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _fail_handshake(self, error: Exception) -> None:
        """Tell the coroutine that awaits the handshake that it has failed."""
        established = self._established
        if established is not None and not established.done():
            established.set_exception(error)

    # Revoked certificates and removed CAs.

    def _watch_certificate(self) -> None:
        if self._revocation_list is not None and self._certificate:
            self._revocation_list.watch(self, self._certificate, self.cut_off)
        if self._trusted_cas is not None and self._certificate:
            self._trusted_cas.watch(self, is_peer=self._endpoint == "peer" or self._server_name is not None)

    def _forget_certificate(self) -> None:
        if self._revocation_list is not None:
            self._revocation_list.forget(self)
        if self._trusted_cas is not None:
            self._trusted_cas.forget(self)

    def is_anchored_in(self, trusted: frozenset[bytes]) -> bool:
        return is_anchored(verified_chain(self._tls), trusted)

    def retire(self) -> None:
        """Ask the protocol above to move its work to a new connection, if it has a way to."""
        if not self._is_closing and hasattr(self._protocol, "retire"):
            self._protocol.retire()

    def cut_off(self, reason: str) -> None:
        self._log_failure(reason)
        # An orderly close would wait for the other side to read.
        self.abort()

    # Receiving.

    def _receive(self) -> None:
        """Decrypt what has arrived, and pass it on."""
        parts: list[bytes] = []
        self._decrypt(parts)
        self._deliver(parts)

    def _decrypt(self, parts: list[bytes]) -> bool:
        """Decrypt what has arrived and add it to ``parts``.  Return False if there will be no more."""
        if not self._is_open and not self._is_closing:
            self._do_handshake()
        if not self._is_open or self._is_reading_paused or self._is_closing:
            return not self._is_closing
        try:
            # A read first allocates what it asks for, so ask for no more than has arrived.
            size_bytes = min(self._incoming.pending, READ_BYTES)
            while size_bytes:
                data = self._read(size_bytes)
                if not data:
                    # The other side has closed (close_notify).
                    parts.append(b"")
                    return False
                parts.append(data)
                # If the read filled its buffer, OpenSSL may hold more plaintext than ``pending`` shows.
                is_full = len(data) == size_bytes
                size_bytes = READ_BYTES if is_full else min(self._incoming.pending, READ_BYTES)
        except ssl.SSLWantReadError:
            # An incomplete record, or a TLS control message, which may need an answer.
            pass
        except ssl.SSLError as error:
            parts.clear()
            self._close_with_alert(error)
            return False
        self._flush_outgoing()
        return True

    def _deliver(self, parts: list[bytes]) -> None:
        """Pass decrypted data to the protocol above in one piece; an empty part marks the end."""
        if not parts:
            return
        has_ended = not parts[-1]
        data = parts[0] if len(parts) == 1 else b"".join(parts)
        if data:
            self._protocol.data_received(data)
        if has_ended and not self._is_closing:
            self._is_half_closed = True
            if not self._protocol.eof_received():
                self.close()

    # Sending.

    def _flush_outgoing(self) -> None:
        if self._outgoing.pending:
            self._transport.write(self._outgoing.read())

    def _close_with_alert(self, error: ssl.SSLError) -> None:
        """Close the connection because of a TLS error, after sending the alert."""
        # Log errors after the handshake too: a TLS 1.3 client learns only then that it was refused.
        self._log_failure(explain(error, take_refused()))
        self._is_closing = True
        self._flush_outgoing()
        self._fail_handshake(error)
        self._transport.close()

    # The methods of a transport.

    def write(self, data: bytes | memoryview) -> None:
        """Send data; does nothing once this side has closed."""
        if self._is_closing or not self._is_open or not data:
            return
        outgoing = self._outgoing
        size_bytes = len(data)
        parts: list[bytes] = []
        try:
            # OpenSSL takes one record at a time.
            sent_bytes = self._write(data)
            if sent_bytes < size_bytes:
                with memoryview(data) as view:
                    while sent_bytes < size_bytes:
                        sent_bytes += self._write(view[sent_bytes:])
                        if outgoing.pending >= CHUNK_BYTES:
                            parts.append(outgoing.read())
        except ssl.SSLError as error:
            self._close_with_alert(error)
            return
        if not parts:
            self._transport.write(outgoing.read())
            return
        parts.append(outgoing.read())
        # Use a single call: the transport may resume the protocol above, whose next write would otherwise
        # land between the parts.
        self._transport.writelines(parts)

    def writelines(self, parts: Iterable[bytes]) -> None:
        self.write(b"".join(parts))

    def close(self) -> None:
        """Send what was written and a close_notify, then close."""
        if self._is_closing:
            return
        self._is_closing = True
        if not self._is_open:
            self._transport.abort()
            return
        self.detach().close()

    def detach(self) -> Any:
        """Send a close_notify, and return the transport below.  The caller must close it."""
        self._forget_certificate()
        self._is_closing = True
        try:
            self._tls.unwrap()
        except ssl.SSLError:
            # The other side has not closed yet; don't wait for it.
            pass
        self._flush_outgoing()
        return self._transport

    def abort(self) -> None:
        self._is_closing = True
        if self._transport is not None:
            self._transport.abort()

    def is_closing(self) -> bool:
        """Whether nothing more can be written."""
        return self._is_closing or self._transport.is_closing()

    def pause_reading(self) -> None:
        """Stop reading, and pass nothing on."""
        self._is_reading_paused = True
        if not self.is_closing():
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        """Resume reading.  Data that has already arrived is passed on in a later event loop iteration."""
        if not self._is_reading_paused:
            return
        self._is_reading_paused = False
        if not self.is_closing():
            self._transport.resume_reading()
            if self._incoming.pending:
                asyncio.get_running_loop().call_soon(self._receive)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set how many bytes may wait before the protocol above is paused, and at how many it resumes."""
        self._transport.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Return how many bytes wait to be sent."""
        return self._transport.get_write_buffer_size()  # type: ignore[no-any-return]

    def set_protocol(self, protocol: Any) -> None:
        self._protocol = protocol

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about the connection."""
        if name == "peercert":
            return self._certificate if self._certificate is not None else default
        if name == "ssl_object":
            return self._tls
        return self._transport.get_extra_info(name, default)


def accepting(
    make: Callable[[], Any],
    context: ssl.SSLContext | None,
    plain: Callable[[], Any] | None = None,
    check: CertificateCheck | None = None,
) -> Callable[[], Any]:
    """Return a protocol factory for client connections.  With a context, it wraps ``make()`` in TLS.

    If ``plain`` is given, clients may also connect without TLS, and ``plain()`` serves them.
    ``check`` is passed to ``TlsStream``.
    """
    if context is None:
        return lambda: OnlyPlain(make(), "client")
    secure: Callable[[], Any] = partial(_over_tls, make, context, check)
    if plain is None:
        return secure
    return partial(PlainOrTls, plain, secure)


def _over_tls(make: Callable[[], Any], context: ssl.SSLContext, check: CertificateCheck | None) -> TlsStream:
    return TlsStream(make(), context, check=check)
