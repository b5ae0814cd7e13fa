"""Makes OpenSSL accept the chains that Go's TLS, and so etcd, accepts.  ``ssl`` has no option for that.

OpenSSL still verifies every signature, date and constraint.  Two of its decisions are replaced:

- **What a certificate may be used for.**  Only the extended key usage counts, and it may be "any".  OpenSSL
  also looks at the key usage and at Netscape's certificate type.
- **Which trusted CA has issued a certificate.**  The signature decides.  OpenSSL goes by key identifiers and
  serial numbers, so it fails after a CA was renewed, or if the old and the new CA have the same name.

This needs the SSL_CTX pointer inside CPython's ``SSLContext``, and ctypes access to OpenSSL's functions.  If
either is unavailable, a member must accept fewer chains, never more.  So a check that refuses a chain belongs
in ``tls.chain``, not here.
"""

import _ssl
import ctypes
import logging
import ssl
import sys
import threading
from collections.abc import Callable
from ctypes import c_char_p, c_int, c_long, c_uint32, c_void_p
from functools import cache
from typing import Any

from kvnode.net.tls.chain import MAX_INTERMEDIATES

__all__ = ["accept_like_go", "take_refused"]

#: Add a version after checking that `PySSLContext` in its Modules/_ssl.c still begins with the SSL_CTX.
_TESTED_PYTHONS = ("cpython-311", "cpython-312", "cpython-313", "cpython-314", "cpython-315")

#: Result and arguments of each function.
_FUNCTIONS: dict[str, tuple[Any, ...]] = {
    "ERR_pop_to_mark": (c_int,),
    "ERR_set_mark": (c_int,),
    "OPENSSL_sk_find": (c_int, c_void_p, c_void_p),
    "SSL_CTX_ctrl": (c_long, c_void_p, c_int, c_long, c_void_p),
    "SSL_CTX_get_cert_store": (c_void_p, c_void_p),
    "SSL_CTX_set_verify_depth": (None, c_void_p, c_int),
    "X509_NAME_cmp": (c_int, c_void_p, c_void_p),
    "X509_NAME_oneline": (c_void_p, c_void_p, c_char_p, c_int),
    "X509_STORE_CTX_get0_untrusted": (c_void_p, c_void_p),
    "X509_STORE_CTX_get_current_cert": (c_void_p, c_void_p),
    "X509_STORE_CTX_get_error": (c_int, c_void_p),
    "X509_STORE_CTX_get_error_depth": (c_int, c_void_p),
    "X509_STORE_CTX_set_error": (None, c_void_p, c_int),
    "X509_STORE_set_check_issued": (None, c_void_p, c_void_p),
    "X509_STORE_set_verify_cb": (None, c_void_p, c_void_p),
    "X509_check_ca": (c_int, c_void_p),
    "X509_check_issued": (c_int, c_void_p, c_void_p),
    "X509_get0_pubkey": (c_void_p, c_void_p),
    "X509_get_extended_key_usage": (c_uint32, c_void_p),
    "X509_get_issuer_name": (c_void_p, c_void_p),
    "X509_get_subject_name": (c_void_p, c_void_p),
    "X509_verify": (c_int, c_void_p, c_void_p),
}
# From OpenSSL's headers.
_INVALID_PURPOSE = 26
_SERVER_AUTH, _CLIENT_AUTH, _ANY_USAGE = 0x1, 0x2, 0x100
_SET_SESSION_CACHE_MODE = 44

_last_refusal = threading.local()


def accept_like_go(context: ssl.SSLContext) -> None:
    """Let ``context`` accept more chains, if this Python allows it."""
    openssl = _library()
    if openssl is None:
        return
    # In CPython, the SSL_CTX is the first field of the object.
    pointer = c_void_p.from_address(id(context) + object.__basicsize__)
    store = openssl.SSL_CTX_get_cert_store(pointer)
    is_server = context.protocol == ssl.PROTOCOL_TLS_SERVER
    openssl.X509_STORE_set_verify_cb(store, _VERIFY_CLIENT if is_server else _VERIFY_SERVER)
    openssl.X509_STORE_set_check_issued(store, _HAS_ISSUED)
    # These two calls are only optimizations.  The depth limit avoids callbacks for an overlong chain.
    # Turning the session cache off avoids renewals of ``contexts._HandshakeContext``.
    openssl.SSL_CTX_set_verify_depth(pointer, MAX_INTERMEDIATES)
    openssl.SSL_CTX_ctrl(pointer, _SET_SESSION_CACHE_MODE, 0, None)


def take_refused() -> str:
    """Return subject and issuer of the certificate that made a handshake fail just now, if any."""
    return str(vars(_last_refusal).pop("names", ""))


@cache
def _library() -> Any:
    """Return the OpenSSL that ``ssl`` uses, or None."""
    # The ABI flags mark builds whose object layout may differ, such as free-threaded builds.
    python = f"{sys.implementation.cache_tag}{getattr(sys, 'abiflags', '')}"
    if python not in _TESTED_PYTHONS:
        _warn(f"kvnode was not tested with {python}")
        return None
    try:
        # PyDLL doesn't release the GIL, which is fine because the calls are short.
        library = ctypes.PyDLL(getattr(_ssl, "__file__", None))
        for name, (result, *arguments) in _FUNCTIONS.items():
            function = getattr(library, name)
            function.restype, function.argtypes = result, arguments
    except (OSError, AttributeError) as error:
        _warn(f"this Python hides OpenSSL's functions: {error}")
        return None
    return library


def _warn(reason: str) -> None:
    logging.getLogger(__name__).warning(
        "this member refuses some certificates that etcd accepts, such as those with an unusual key usage"
        " or from one of two CAs with the same name",
        extra={"error": reason},
    )


def _accepts(usage: int, is_valid: int, store_ctx: int) -> bool:
    """OpenSSL's verify callback: return whether to go on.  Records a refusal for ``take_refused``."""
    if is_valid:
        return True
    openssl = _library()
    certificate = openssl.X509_STORE_CTX_get_current_cert(store_ctx)
    if not certificate:
        return False
    is_leaf = openssl.X509_STORE_CTX_get_error_depth(store_ctx) == 0
    if (
        openssl.X509_STORE_CTX_get_error(store_ctx) == _INVALID_PURPOSE
        # X509_check_ca returns 1 if the basic constraints say "CA".
        and (is_leaf or openssl.X509_check_ca(certificate) == 1)
        # Without the extension, all bits are set.
        and openssl.X509_get_extended_key_usage(certificate) & (usage | _ANY_USAGE)
    ):
        openssl.X509_STORE_CTX_set_error(store_ctx, 0)
        return True
    subject, issuer = openssl.X509_get_subject_name(certificate), openssl.X509_get_issuer_name(certificate)
    _last_refusal.names = f"subject {_text(subject)}, issuer {_text(issuer)}"
    return False


def _text(name: int) -> str:
    text = ctypes.create_string_buffer(256)
    _library().X509_NAME_oneline(name, text, len(text))
    return text.value.decode("ascii", "replace") or "empty"


def _has_issued(store_ctx: int, certificate: int, issuer: int) -> bool:
    openssl = _library()
    received = openssl.X509_STORE_CTX_get0_untrusted(store_ctx)
    if certificate == issuer or openssl.OPENSSL_sk_find(received, issuer) >= 0:
        # Keep OpenSSL's rule for issuers that the other side sent.  It could send hundreds of them, with keys
        # that make signature checks slow.
        return bool(openssl.X509_check_issued(issuer, certificate) == 0)
    if openssl.X509_NAME_cmp(
        openssl.X509_get_issuer_name(certificate), openssl.X509_get_subject_name(issuer)
    ):
        return False
    # A wrong signature must leave nothing in OpenSSL's error queue, or ``ssl`` would report it.
    openssl.ERR_set_mark()
    key = openssl.X509_get0_pubkey(issuer)
    is_signed = bool(key) and openssl.X509_verify(certificate, key) == 1
    openssl.ERR_pop_to_mark()
    return bool(is_signed)


def _callback(decide: Callable[..., bool], *arguments: Any) -> Any:
    def call(*values: int) -> bool:
        try:
            return decide(*values)
        except BaseException:
            return False  # after an exception, ctypes would give OpenSSL an undefined result

    return ctypes.CFUNCTYPE(c_int, *arguments)(call)


_VERIFY_CLIENT = _callback(lambda *values: _accepts(_CLIENT_AUTH, *values), c_int, c_void_p)
_VERIFY_SERVER = _callback(lambda *values: _accepts(_SERVER_AUTH, *values), c_int, c_void_p)
_HAS_ISSUED = _callback(_has_issued, c_void_p, c_void_p, c_void_p)
