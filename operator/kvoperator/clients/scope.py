"""Confines the work on one object to that object's namespace. This module lists all exceptions.

The operator has rights in all namespaces, and must never lend them to the author of an object. The runtime
sets the scope for each reconciliation, tasks inherit it, and the cache and the client check each access.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum
from typing import Final, NamedTuple

__all__ = ["Reach", "ScopeError", "check_read", "check_write", "confined_to", "reaching"]

_READ_ANYWHERE: Final = {
    "Node": "the zones, cordons and readiness of the members' nodes",
    "PersistentVolume": "whether a new storage class ties a volume to a zone",
    "Namespace": "the labels that a grant selects",
    "Lease": "whether this operator still leads",
    "KVCluster": "the grants of a KVUser's cluster, and the standbys that have replaced a cluster",
    "KVUser": "the users that a cluster's tenants ask for",
}
"""No write leaves the namespace."""


class Reach(Enum):
    """The kinds that may be read in one other namespace, once a grant connects the two."""

    GRANTING_CLUSTER = (
        *("StatefulSet", "Pod", "PersistentVolumeClaim", "Service", "ServiceAccount"),
        *("PodDisruptionBudget", "NetworkPolicy", "Secret"),
    )
    """A tenant's KVUser needs the cluster's addresses, CA and root login."""
    TENANT = ("Secret",)
    """A cluster checks which KVUser owns a Secret, before it removes an account."""


class ScopeError(Exception):
    """A bug: code that works for one object has tried to leave its namespace."""


class _Scope(NamedTuple):
    namespace: str
    other_namespace: str = ""
    other_kinds: tuple[str, ...] = ()


_scope: Final = ContextVar[_Scope | None]("scope", default=None)


@contextmanager
def confined_to(namespace: str) -> Iterator[None]:
    token = _scope.set(_Scope(namespace))
    try:
        yield
    finally:
        _scope.reset(token)


@contextmanager
def reaching(reach: Reach, namespace: str) -> Iterator[None]:
    scope = _scope.get()
    token = _scope.set(scope and _Scope(scope.namespace, namespace, reach.value))
    try:
        yield
    finally:
        _scope.reset(token)


def check_read(kind: str, namespace: str | None) -> None:
    """A namespace of None stands for all. Raises ScopeError."""
    scope = _scope.get()
    if scope is None or kind in _READ_ANYWHERE or namespace == scope.namespace:
        return
    if namespace != scope.other_namespace or kind not in scope.other_kinds:
        raise ScopeError(f"work in namespace {scope.namespace} may not read a {kind} in {namespace!r}")


def check_write(kind: str, namespace: str | None) -> None:
    """Raises ScopeError."""
    scope = _scope.get()
    if scope is not None and namespace != scope.namespace:
        raise ScopeError(f"work in namespace {scope.namespace} may not write a {kind} in {namespace!r}")
