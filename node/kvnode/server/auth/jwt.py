"""Signed tokens (JWT), which anyone with the public key can verify.

Members don't store these tokens, so they survive restarts and need no memory.  A password change must still
revoke them.  Key-value requests reject a token whose auth revision is outdated, but other calls ignore that
revision.  So each token also carries a password ID, which changes whenever the user's password is set, and
``is_revoked`` compares it with the current ID.
"""

import logging
import time
import warnings
from collections import OrderedDict
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeGuard

import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey, EllipticCurvePublicKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey, RSAPublicKey
from cryptography.x509 import load_pem_x509_certificate

from kvnode.apply.auth_commands import AuthEvent
from kvnode.auth.caller import Caller
from kvnode.auth.store import AuthStore
from kvnode.config.settings import JwtConfig
from kvnode.server.errors import ExitCode, StartError
from kvnode.server.memory.limit import memory_limit_bytes
from kvnode.server.memory.plan import ceilings_for
from kvnode.status import KvError, StatusCode

__all__ = ["JwtTokens", "VerifyOnlyError"]

logger = logging.getLogger(__name__)

#: Cap on a token's auth revision: above any real revision, and below the special value that marks a member as
#: caller.
_HIGHEST_REVISION: Final = 2**63 - 1

_PASSWORD_CLAIM: Final = "kvcluster_password_id"

#: Shortest secret that RFC 7518 section 3.2 allows for SHA-256.
_SECRET_BYTES: Final = 32

#: Verified tokens to remember, so that not every request needs a signature check.  Each takes about 1 KiB.
_CACHE_COUNT: Final = min(10_000, ceilings_for(memory_limit_bytes()).table // 1024)

_PRIVATE_KEYS: Final[dict[str, tuple[type, ...]]] = {
    "RS": (RSAPrivateKey,),
    "PS": (RSAPrivateKey,),
    "ES": (EllipticCurvePrivateKey,),
    "Ed": (Ed25519PrivateKey,),
}
_PUBLIC_KEYS: Final[dict[str, tuple[type, ...]]] = {
    "RS": (RSAPublicKey,),
    "PS": (RSAPublicKey,),
    "ES": (EllipticCurvePublicKey,),
    "Ed": (Ed25519PublicKey,),
}


class VerifyOnlyError(KvError):
    """This member has no key to sign with, because tokens are issued elsewhere."""

    code = StatusCode.UNKNOWN
    prefix = ""  # as in etcd
    text = "auth: token signing attempted with verify-only key"


class _VerifiedToken(NamedTuple):
    caller: Caller
    #: Seconds since the epoch, or None for never.
    expires_s: float | None
    #: None in the tokens of etcd and of other issuers.
    password_id: object


class JwtTokens:
    """``server.auth.tokens.Tokens`` with JSON web tokens (RFC 7519).

    Claims, as in etcd: ``username``, ``revision``, ``exp``.  etcd ignores ``_PASSWORD_CLAIM``.
    """

    def __init__(self, config: JwtConfig, *, wall_s: Callable[[], float] = time.time) -> None:
        self._method = config.sign_method
        self._ttl_s = config.ttl_s
        self._wall_s = wall_s
        self._signing_key, self._verification_key = _keys(config)
        self._token_cache: OrderedDict[str, _VerifiedToken] = OrderedDict()
        self._try_keys()

    def _try_keys(self) -> None:
        """Check at startup, not at the first login, that the keys work with the signing method."""
        if self._signing_key is None:
            return
        try:
            token = jwt.encode({}, self._signing_key, algorithm=self._method)
            jwt.decode(token, self._verification_key, algorithms=[self._method])
        except (jwt.PyJWTError, ValueError, TypeError) as error:
            raise _config_error(str(error)) from error

    def has_room(self, user: str, share_bytes: int) -> bool:
        return True

    def new_prefix(self) -> str:
        return ""

    def issue(self, user: str, auth_revision: int, assigned: str, password_id: str) -> str:
        if self._signing_key is None:
            raise VerifyOnlyError
        claims = {
            "username": user,
            "revision": auth_revision,
            "exp": int(self._wall_s() + self._ttl_s),
            _PASSWORD_CLAIM: password_id,
        }
        return jwt.encode(claims, self._signing_key, algorithm=self._method)

    def caller(self, token: str, auth_revision: int) -> Caller | None:
        verified = self._token_cache.get(token) or self._verify_and_cache(token)
        if verified is None:
            return None
        if verified.expires_s is not None and verified.expires_s <= self._wall_s():
            del self._token_cache[token]
            return None
        return verified.caller

    def is_revoked(self, token: str, auth: AuthStore) -> bool:
        verified = self._token_cache.get(token) or self._verify_and_cache(token)
        if verified is None:
            return False
        if verified.password_id is None:
            return not auth.has_same_password(verified.caller)
        return verified.password_id != auth.password_id(verified.caller.user)

    def _verify_and_cache(self, token: str) -> _VerifiedToken | None:
        verified = self._verify(token)
        if verified is not None:
            self._token_cache[token] = verified
            if len(self._token_cache) > _CACHE_COUNT:
                self._token_cache.popitem(last=False)
        return verified

    def _verify(self, token: str) -> _VerifiedToken | None:
        try:
            # Accept only the configured method: a token must not choose its own.  ``caller`` checks the
            # expiry at every use, always by the same clock.
            claims: dict[str, Any] = jwt.decode(
                token,
                self._verification_key,
                algorithms=[self._method],
                # etcd ignores these claims, and tokens issued elsewhere may use them in their own way.
                options={
                    "verify_aud": False,
                    "verify_exp": False,
                    "verify_iat": False,
                    "verify_iss": False,
                    "verify_jti": False,
                    "verify_sub": False,
                },
            )
        except (jwt.PyJWTError, ValueError, TypeError):
            return None
        user = claims.get("username")
        revision = claims.get("revision")
        expires = claims.get("exp")
        if not isinstance(user, str) or not user or not _is_number(revision):
            return None
        if expires is not None and not _is_number(expires):
            return None
        try:
            # Raises if the name can't be encoded as UTF-8 or a number is infinite.
            user.encode()
            caller = Caller(user, min(max(0, int(revision)), _HIGHEST_REVISION))
            return _VerifiedToken(
                caller, None if expires is None else float(expires), claims.get(_PASSWORD_CLAIM)
            )
        except (ValueError, OverflowError):
            return None

    def may_lack(self, token: str) -> bool:
        return False

    def index_of(self, token: str) -> int:
        return 0

    def apply(self, events: Iterable[AuthEvent]) -> None:
        """Do nothing: no token is stored."""

    def clear(self) -> None:
        """Do nothing: no token is stored."""


def _is_number(value: object) -> TypeGuard[int | float]:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _keys(config: JwtConfig) -> tuple[Any, Any]:
    """Return the signing key, or None, and the verification key."""
    if config.sign_method.startswith("HS"):
        # One secret for both; like etcd, read it from the private key's file, whatever its format.
        if config.private_key is None:
            raise _config_error("auth: missing key data")
        secret = _read(config.private_key)
        if not secret:
            raise _config_error("auth: missing key data")
        if len(secret) < _SECRET_BYTES:
            logger.warning("the secret that signs tokens is too short: it can be guessed from a token")
            # One warning is enough; the library would repeat it for every token.
            warnings.filterwarnings("ignore", message="The HMAC key is")
        return secret, secret
    family = config.sign_method[:2]
    private = public = None
    if config.private_key is not None:
        private = _load(config.private_key, _private_key, _PRIVATE_KEYS[family], config.sign_method)
    if config.public_key is not None:
        public = _load(config.public_key, _public_key, _PUBLIC_KEYS[family], config.sign_method)
    if private is None:
        if public is None:
            raise _config_error("auth: missing key data")
        return None, public
    derived_public = private.public_key()
    if public is not None and _encoded(public) != _encoded(derived_public):
        raise _config_error("auth: public and private keys don't match")
    return private, derived_public


def _load(path: Path, parse: Callable[[bytes], Any], kinds: tuple[type, ...], method: str) -> Any:
    data = _read(path)
    try:
        key = parse(data)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise _config_error(f"{path} has no readable key: {error}") from error
    if not isinstance(key, kinds):
        raise _config_error(f"the key in {path} can't be used with {method}")
    return key


def _private_key(data: bytes) -> object:
    return serialization.load_pem_private_key(data, password=None)


def _public_key(data: bytes) -> object:
    if b"BEGIN CERTIFICATE" in data:
        return load_pem_x509_certificate(data).public_key()
    return serialization.load_pem_public_key(data)


def _encoded(key: Any) -> bytes:
    encoded: bytes = key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return encoded


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise _config_error(f"{path}: {error.strerror}") from error


def _config_error(reason: str) -> StartError:
    return StartError(f"--auth-token can't be used: {reason}", exit_code=ExitCode.CONFIG)
