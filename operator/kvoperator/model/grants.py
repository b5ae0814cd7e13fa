"""`KVCluster.spec.grants`: the other namespaces that may use a cluster, which are its tenants."""

import re
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from kvoperator.model.auth import Permissions, range_of_prefix, read_login_secret
from kvoperator.model.network import as_stored, selects
from kvoperator.model.quotas import GRANT_OWNER, QuotaRule, read_limits
from kvoperator.model.reading import Reader, SpecError
from kvoperator.model.users import asked_permissions

__all__ = ["Grant", "Owned", "covers_any", "find_grant", "key_starts", "read_grants"]

Owned = Sequence[bytes]
"""The result of `key_starts`."""

_PLACEHOLDER: Final = "{namespace}"
_PREFIX: Final = re.compile(r"[\w./:@=+-]*(\{namespace\}[\w./:@=+-]*)?/", re.ASCII)
_MAX_PREFIX_LENGTH: Final = 128
"""Leaves room for the namespace's name within the length limit of a quota rule's prefix."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    namespace: str | None
    """None for a grant by label, until `find_grant` has applied it to one namespace."""
    selector: Mapping[str, Any]
    prefix: str
    quota: QuotaRule | None

    @property
    def permissions(self) -> Permissions:
        return {range_of_prefix(self.prefix): "readwrite"}


def find_grant(grants: Sequence[Grant], namespace: str, labels: Mapping[str, str] | None) -> Grant | None:
    """The grant that names the namespace, or else the first whose selector matches its ``labels``.

    The result has the namespace filled into its prefix and quota. If ``labels`` is None, only names match.
    """
    matching = [grant for grant in grants if grant.namespace == namespace]
    if labels is not None:
        matching += (grant for grant in grants if grant.namespace is None and selects(grant.selector, labels))
    if not matching:
        return None
    grant = matching[0]
    prefix = grant.prefix.replace(_PLACEHOLDER, namespace)
    quota = grant.quota and replace(grant.quota, prefix=prefix, owner=GRANT_OWNER + namespace)
    return replace(grant, namespace=namespace, prefix=prefix, quota=quota)


def key_starts(users: Iterable[Mapping[str, Any]]) -> Owned:
    """The prefixes that these KVUsers call their own, and where the keys begin that they may write."""
    starts = set()
    for user in users:
        with suppress(SpecError):
            starts.add((Reader(user["spec"], "spec").text("prefix") or "").encode())
            starts.update(key for (key, _), access in asked_permissions(user).items() if access != "read")
    return sorted(starts)


def covers_any(grant: Grant, starts: Owned) -> bool:
    """A KVUser with a wider prefix, such as an administrator's, is meant to see the tenants' keys."""
    prefix = grant.prefix.encode()
    first = bisect_left(starts, prefix)
    return first < len(starts) and starts[first].startswith(prefix)


def read_grants(spec: Reader) -> tuple[Grant, ...]:
    grants: list[Grant] = []
    for entry in spec.sections("grants"):
        grant = _read_grant(entry)
        if grant.namespace and any(other.namespace == grant.namespace for other in grants):
            raise SpecError(entry.path("namespace"), grant.namespace, "in only one grant")
        grants.append(grant)
    if grants and read_login_secret(spec.section("auth"), "") is None:
        raise SpecError("spec.auth", None, "set if grants is: without a login, everybody gets all keys")
    return tuple(grants)


def _read_grant(entry: Reader) -> Grant:
    namespace = entry.text("namespace")
    selector = as_stored(entry.value("namespaceSelector"))
    if namespace and selector is None:
        selector = {"matchLabels": {"kubernetes.io/metadata.name": namespace}}
    elif namespace or not isinstance(selector, Mapping):
        raise SpecError(entry.path(""), None, "set to exactly one of namespace and namespaceSelector")
    prefix = entry.text("prefix") or f"/{_PLACEHOLDER}/"
    if not _PREFIX.fullmatch(prefix) or len(prefix) > _MAX_PREFIX_LENGTH:
        requirement = (
            f"at most {_MAX_PREFIX_LENGTH} letters, digits and the characters _./:@=+-, and end with /"
        )
        raise SpecError(entry.path("prefix"), prefix, requirement)
    if namespace is None and _PLACEHOLDER not in prefix:
        raise SpecError(entry.path("prefix"), prefix, f"different for each namespace: add {_PLACEHOLDER}")
    limits = entry.section("quota")
    quota = QuotaRule(prefix, "", *read_limits(limits))
    limits.reject_unknown_fields()
    entry.reject_unknown_fields()
    has_limits = quota != QuotaRule(prefix)
    return Grant(namespace=namespace, selector=selector, prefix=prefix, quota=quota if has_limits else None)
