"""Replaces values that etcd accepts although they are empty, out of bounds, or spelled in another way.

Templates leave values empty, and programs write 0 for a number that nobody has set.
"""

from kvnode.config.flag import Flag
from kvnode.config.values import parse_duration_s, parse_int

__all__ = ["correct"]

#: For other flags, an empty value is an error or has a special meaning.
_EMPTY_MEANS_DEFAULT = frozenset(
    {
        *("listen-client-urls", "listen-peer-urls", "advertise-client-urls", "initial-advertise-peer-urls"),
        *("data-dir", "auth-token", "auto-compaction-retention", "tls-min-version"),
        *("log-format", "log-level", "log-rotation-config-json", "metrics"),
    }
)
#: A value out of bounds means the default.  For most of these flags, that is 0 or a negative number.
_DEFAULT_IF_OUT_OF_BOUNDS = frozenset(
    {
        *("snapshot-count", "max-txn-ops", "max-request-bytes", "max-concurrent-streams", "bcrypt-cost"),
        *("compaction-batch-limit", "self-signed-cert-validity", "watch-progress-notify-interval"),
    }
)
#: A negative value means 0.
_NOT_NEGATIVE = frozenset(
    {
        *("grpc-keepalive-min-time", "grpc-keepalive-interval", "grpc-keepalive-timeout"),
        *("compaction-sleep-interval", "corrupt-check-time", "max-learners"),
    }
)
_LOG_LEVELS = {"warning": "warn", "dpanic": "panic"}


def correct(flag: Flag, text: str) -> tuple[str, bool]:
    """Return the value to use for ``text``, and whether the user should be told about it."""
    if not text and flag.name in _EMPTY_MEANS_DEFAULT:
        return flag.default, False
    if flag.name == "log-level":
        return _LOG_LEVELS.get(text.lower(), text.lower()), False
    if flag.name == "metrics" and text not in ("basic", "extensive"):
        return flag.default, True
    if flag.name == "proxy" and text not in ("on", "readonly"):
        return "", False
    if flag.name not in _DEFAULT_IF_OUT_OF_BOUNDS and flag.name not in _NOT_NEGATIVE:
        return text, False
    parse = parse_duration_s if flag.parse is parse_duration_s else parse_int
    try:
        value = parse(text)
    except ValueError:
        return text, False  # `assemble` reports it
    if flag.name in _NOT_NEGATIVE:
        return ("0", True) if value < 0 else (text, False)
    if 0 < value < parse(flag.at_least) and parse is parse_duration_s:
        return flag.at_least, True
    if value < parse(flag.at_least) or (flag.at_most and value > parse(flag.at_most)):
        return flag.default, True
    return text, False
