"""Settings that are more than a number, a switch or a string, and how they are read from a flag's value.

The functions raise ``ValueError`` with what is wrong.
"""

import json
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from kvnode.config.values import parse_duration_s, parse_int, parse_list

__all__ = [
    "DEFAULT_TOKEN_TTL_S",
    "JWT_METHODS",
    "NEEDS_PASSWORD",
    "AuditWhenFull",
    "AutoCompaction",
    "CompactionMode",
    "DbFileMode",
    "InitialClusterState",
    "JwtConfig",
    "LogFormat",
    "LogLevel",
    "LogRotation",
    "MetricsDetail",
    "PeriodicCompaction",
    "RevisionCompaction",
    "RpcTransport",
    "TlsConfig",
    "TlsVersion",
    "parse_auth_token",
    "parse_auto_compaction",
    "parse_log_outputs",
    "parse_log_rotation",
]

NEEDS_PASSWORD = (
    "this member would listen on all addresses without a password; set ETCD_ROOT_PASSWORD, or let"
    " everybody write with ALLOW_NONE_AUTHENTICATION=yes"
)

DEFAULT_TOKEN_TTL_S = 300


class InitialClusterState(StrEnum):
    """Whether this member founds a cluster or joins one; ignored once it has data."""

    NEW = "new"
    EXISTING = "existing"


class LogLevel(StrEnum):
    """Log levels, most verbose first."""

    DEBUG = "debug"
    INFO = "info"
    WARN = "warn"
    ERROR = "error"
    PANIC = "panic"
    FATAL = "fatal"


class LogFormat(StrEnum):
    """One JSON object per line, or text for people."""

    JSON = "json"
    CONSOLE = "console"


class TlsVersion(StrEnum):
    """TLS versions; they sort by name, oldest first."""

    V1_2 = "TLS1.2"
    V1_3 = "TLS1.3"


class DbFileMode(StrEnum):
    """Whether a member keeps ``member/snap/db`` up to date."""

    AUTO = "auto"
    ALWAYS = "always"
    NEVER = "never"


class RpcTransport(StrEnum):
    """The server that carries clients' calls."""

    HTTP2 = "http2"
    """This project's own server: gRPC, HTTP/2 and HTTP/1.1 on the same addresses."""
    GRPCIO = "grpcio"
    """``grpc.aio``, the reference implementation; gRPC only."""


class MetricsDetail(StrEnum):
    """Whether histograms of request durations are collected."""

    BASIC = "basic"
    EXTENSIVE = "extensive"


class AuditWhenFull(StrEnum):
    """What to do with requests that the audit log has no room to record."""

    REFUSE = "refuse"
    """Refuse them, so that nothing goes unrecorded."""
    DROP = "drop"
    """Serve them without a record, and count them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogRotation:
    """When to start a new log file, and which old ones to keep."""

    max_size_bytes: int = 100 * 1024 * 1024
    max_age_days: int = 0
    """0 means that old files are kept whatever their age."""
    max_backups: int = 0
    """0 means that any number of old files is kept."""
    local_time: bool = False
    """Use local time in the names of old files, not UTC."""
    compress: bool = False
    """Compress old files with gzip."""


def parse_log_rotation(text: str) -> LogRotation:
    """Parse the settings for log rotation, which have the same format as etcd's (lumberjack's)."""
    try:
        fields = json.loads(text)
    except ValueError as error:
        raise ValueError(f"improperly formatted log rotation config: {error}") from error
    known = {"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": False, "compress": False}
    if not isinstance(fields, dict):
        raise ValueError("must be a JSON object")
    # As in Go, the case of a key doesn't matter, and null means the default.
    fields = {key.lower(): value for key, value in fields.items() if value is not None}
    for key, default in known.items():
        value = fields.setdefault(key, default)
        if type(value) is not type(default) or value < 0:
            raise ValueError(
                f"{key} must be {'true or false' if default is False else 'a number, 0 or more'}"
            )
    return LogRotation(
        max_size_bytes=(fields["maxsize"] or 100) * 1024 * 1024,
        max_age_days=fields["maxage"],
        max_backups=fields["maxbackups"],
        local_time=fields["localtime"],
        compress=fields["compress"],
    )


def parse_log_outputs(text: str) -> tuple[str, ...]:
    """Return ``stderr``, ``stdout`` or names of files."""
    outputs = tuple(dict.fromkeys(parse_list(text))) or ("default",)
    if len(outputs) > 1 and "default" in outputs:
        raise ValueError("must be 'default' alone, or a list without it")
    # systemd writes standard error to the journal anyway.
    return tuple(
        "stderr" if output in ("default", "systemd/journal") else output.removeprefix("file://")
        for output in outputs
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsConfig:
    """Certificates of one side (clients or peers), as files so that they can be rotated."""

    cert_file: Path
    """PEM chain that this member presents, leaf first."""
    key_file: Path
    """PEM private key of ``cert_file``."""
    trusted_ca_file: Path | None = None
    """PEM bundle of the CAs that the other side's certificates must chain to."""
    client_cert_auth: bool = False
    """Refuse callers without a certificate from ``trusted_ca_file``."""
    is_certificate_optional: bool = False
    """Accept callers without a certificate.  If a caller presents one, it must still be valid."""
    client_cert_file: Path | None = None
    """Presented when this member itself connects.  The default is ``cert_file``."""
    client_key_file: Path | None = None
    """Key of ``client_cert_file``.  The default is ``key_file``."""
    allowed_common_names: tuple[str, ...] = ()
    """The subject common names to accept.  If empty, accept all."""
    allowed_hostnames: tuple[str, ...] = ()
    """The SAN host names and addresses to accept.  If empty, accept all."""
    crl_file: Path | None = None
    """Revoked certificates (PEM or DER); read again when it changes."""
    checks_caller_address: bool = False
    """Peers only: if a certificate names addresses or hosts, its owner must connect from one of them."""
    is_self_signed: bool = False
    """No CA has signed ``cert_file``: members encrypt, but can't verify each other."""
    min_version: TlsVersion = TlsVersion.V1_2
    max_version: TlsVersion | None = None
    """None means the newest that OpenSSL supports."""
    cipher_suites: tuple[str, ...] = ()
    """OpenSSL's names of the TLS 1.2 cipher suites.  If empty, OpenSSL chooses.  As in Go, the suites of
    TLS 1.3 can't be chosen."""


class CompactionMode(StrEnum):
    """What the retention of automatic compactions counts."""

    PERIODIC = "periodic"
    REVISION = "revision"


@dataclass(frozen=True, slots=True, kw_only=True)
class PeriodicCompaction:
    """Keep every revision of the last ``window_s`` seconds."""

    window_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class RevisionCompaction:
    """Keep the last ``keep_revisions`` revisions."""

    keep_revisions: int


AutoCompaction = PeriodicCompaction | RevisionCompaction


def parse_auto_compaction(mode: CompactionMode, retention: str) -> AutoCompaction | None:
    """Return what to keep, or None to keep everything."""
    is_number = retention.isascii() and retention.removeprefix("+").isdigit()
    if mode is CompactionMode.PERIODIC:
        # For compatibility, a number without a unit means hours.
        keep: float = int(retention) * 3600.0 if is_number else parse_duration_s(retention)
    elif retention.endswith(("h", "m", "s")):
        # etcd reads a duration's nanoseconds as the number of revisions, which in practice keeps all.
        keep = round(parse_duration_s(retention) * 1e9)
    else:
        keep = int(retention) if is_number else parse_int(retention)
    if keep < 0:
        raise ValueError("must not be negative")
    if keep == 0:
        return None
    if mode is CompactionMode.REVISION:
        return RevisionCompaction(keep_revisions=int(keep))
    return PeriodicCompaction(window_s=keep)


#: Methods of RFC 7518 that a token may be signed with, under etcd's names.
JWT_METHODS = (
    *(f"{family}{bits}" for family in ("HS", "RS", "PS", "ES") for bits in (256, 384, 512)),
    "EdDSA",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class JwtConfig:
    """Settings for signed tokens (JWT), which members don't have to store."""

    sign_method: str
    """One of ``JWT_METHODS``."""
    public_key: Path | None = None
    """PEM public key or certificate.  Without ``private_key``, this member can only check tokens."""
    private_key: Path | None = None
    """PEM private key; with HS methods the shared secret itself."""
    ttl_s: float = DEFAULT_TOKEN_TTL_S
    """How long a token is valid."""

    def __post_init__(self) -> None:
        if self.sign_method not in JWT_METHODS:
            raise ValueError(f"tokens must be signed by one of {', '.join(JWT_METHODS)}")


def parse_auth_token(text: str) -> JwtConfig | None:
    """Read how tokens are signed, or None if they are random and every member remembers them."""
    kind, *parts = text.split(",")
    if kind == "simple":
        return None
    if kind != "jwt":
        raise ValueError("must be simple, or jwt with its options")
    options: dict[str, str] = {}
    for part in parts:
        name, separator, value = part.partition("=")
        if not separator or "=" in value or name in options:
            raise ValueError(f"{part!r}: expected name=value, each name once")
        if name not in ("sign-method", "pub-key", "priv-key", "ttl"):
            # etcd only warns, but with a misspelt ttl its tokens last longer than the user thinks.
            raise ValueError(f"{part!r}: the options are sign-method, pub-key, priv-key and ttl")
        options[name] = value
    ttl = options.get("ttl")
    try:
        ttl_s = parse_duration_s(ttl) if ttl else DEFAULT_TOKEN_TTL_S
    except ValueError as error:
        raise ValueError(f"ttl {error}") from error
    public_key, private_key = options.get("pub-key"), options.get("priv-key")
    return JwtConfig(
        sign_method=options.get("sign-method", ""),
        public_key=Path(public_key) if public_key else None,
        private_key=Path(private_key) if private_key else None,
        ttl_s=ttl_s,
    )
