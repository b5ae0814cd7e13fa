"""Redacts secrets, keys and values from objects and logs. Only known parts of free text are kept."""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from kvoperator.model import names, restore
from kvoperator.model.backup import ARCHIVER_CONTAINER
from kvoperator.model.follow import FOLLOWER_CONTAINER
from kvoperator.plugin.kubectl import Json, at

__all__ = ["OWN_CONTAINERS", "REMOVED", "Redactor"]

REMOVED: Final = "(removed)"

OWN_CONTAINERS: Final = frozenset(
    {names.CONTAINER, names.DETACH_CONTAINER, ARCHIVER_CONTAINER, FOLLOWER_CONTAINER}
    | {*restore.INIT_CONTAINERS, "snapshot", "operator", "trial"}
)
"""The operator's own containers. All others are the user's, whose commands and logs may hold secrets."""
_FREE_TEXT: Final = frozenset({"httpHeaders", "exec", "volumeAttributes", "options"})
"""Fields of probes, hooks and volumes in which people put credentials."""
_MIN_SECRET_LENGTH: Final = 6
"""Shorter values, such as "true", are redacted in their own field, but not searched for in other strings."""

_LOG_FIELDS: Final = frozenset(
    {"level", "ts", "time", "logger", "caller", "msg", "error", "method", "peer", "remote-addr", "checks"}
    | {"member_name", "initial_cluster_state", "removed", "cluster", "object", "action", "reason", "text"}
    | {"endpoint", "lane", "identity"}
)
"""The fields of a log line whose text stays. Numbers and booleans always stay."""
_TRACES: Final = ("stacktrace", "exception")
_FRAME: Final = re.compile(r'\s*File "[^"]+", line \d+, in \S+$')
_PATTERNS: Final = (
    # Python shows a key, a value or a setting in an error as b'...' or '...'.
    (re.compile(r"""(?<!\w)(?:b?'(?:[^'\\\n]|\\.)*'|b"(?:[^"\\\n]|\\.)*")(?!\w)"""), REMOVED),
    (re.compile(r"(?<=://)[^/\s]*@"), f"{REMOVED}@"),
    (re.compile(r"(://[^\s?]*\?)[^\s\"]+"), rf"\1{REMOVED}"),
    (re.compile(r"-----BEGIN [A-Z ]+-----.*?(?:-----END [A-Z ]+-----|$)", re.S), REMOVED),
)


class Redactor:
    def __init__(self, clusters_and_users: Iterable[Json]) -> None:
        """Collect these objects' env values and permission keys, to redact them from all messages too."""
        texts = {text for obj in clusters_and_users for text in _private_texts(obj.get("spec"))}
        self._secrets = sorted(
            (text for text in texts if len(text) >= _MIN_SECRET_LENGTH), key=len, reverse=True
        )

    def text(self, text: str) -> str:
        for secret in self._secrets:
            text = text.replace(secret, REMOVED)
        for pattern, replacement in _PATTERNS:
            text = pattern.sub(replacement, text)
        return text

    def data(self, value: Any, field: str = "") -> Any:
        """A redacted copy of a Kubernetes object, or of the value of its field ``field``."""
        if isinstance(value, str):
            return self.text(value)
        if field == "terminated" and "\n" in (at(value, "message") or "").strip():
            value = {**value, "message": self.log(value["message"])}  # the end of the container's log
        if isinstance(value, list):
            return [self.data(item, field) for item in value]
        if not isinstance(value, dict):
            return value
        return {
            name: REMOVED if _is_private(field, value, name) else self.data(item, name)
            for name, item in value.items()
            if name != "managedFields"
        }

    def log(self, text: str, *, about: str = "") -> str:
        """Redact a log. With ``about`` (NAMESPACE/NAME), drop the lines about other objects."""
        kept = []
        dropped_count = 0
        for line in text.splitlines():
            record = _record(line)
            if record is None and _FRAME.match(line):
                kept.append(line)
            elif record is None:
                dropped_count += 1  # an audit record, or the output of unknown code
            elif not about or about == record.get("cluster", record.get("object", record.get("user", about))):
                kept.append(json.dumps(dict(self._fields(record)), ensure_ascii=False))
        if dropped_count:
            kept.append(f"Lines in other formats, which were removed: {dropped_count}")
        return "".join(f"{line}\n" for line in kept)

    def _fields(self, record: Json) -> Iterator[tuple[str, object]]:
        has_trace = any(name in record for name in _TRACES)
        for name, value in record.items():
            if name in _TRACES:
                yield name, [line.strip() for line in str(value).splitlines() if _FRAME.match(line)]
            elif name == "error" and has_trace:
                yield name, str(value).partition(":")[0]  # an unexpected exception's text may be anything
            elif name == "settings" and isinstance(value, dict):
                yield (
                    name,
                    {flag: setting for flag, setting in value.items() if isinstance(setting, int | float)},
                )
            else:
                yield (
                    name,
                    self.data(value) if name in _LOG_FIELDS or isinstance(value, int | float) else REMOVED,
                )


def _record(line: str) -> Json | None:
    try:
        record = json.loads(line)
    except (ValueError, RecursionError):
        return None
    return record if isinstance(record, dict) and {"level", "msg", "logger"} <= set(record) else None


def _is_private(field: str, parent: Json, name: str) -> bool:
    """Whether to remove ``parent[name]``, where ``parent`` is in ``field``."""
    match field:
        case "annotations":
            return not name.startswith(f"{names.GROUP}/") or name == names.ANNOTATION_COMMON_METADATA
        case "env":
            return name == "value"
        case "permissions":
            return name in ("prefix", "key")
        case "containers" | "initContainers" | "ephemeralContainers":
            return name in ("command", "args") and parent.get("name") not in OWN_CONTAINERS
        case "containerStatuses" | "initContainerStatuses" | "ephemeralContainerStatuses":
            # These fields include the termination message, which may hold secrets in a user's container.
            return name in ("state", "lastState") and parent.get("name") not in OWN_CONTAINERS
    return name in _FREE_TEXT


def _private_texts(value: Any, field: str = "") -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from _private_texts(item, field)
    elif isinstance(value, dict):
        for name, item in value.items():
            if isinstance(item, str) and field in ("env", "permissions") and _is_private(field, value, name):
                yield item
            else:
                yield from _private_texts(item, name)
