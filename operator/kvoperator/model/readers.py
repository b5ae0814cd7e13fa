"""The names and labels of readers, the members that never vote.

Readers share the voters' headless Service, so the members' certificates are valid for them too.

The voters' StatefulSet and anti-affinity select pods by `names.selector_labels`, and can't be changed without
a restart. To stay out of that selector, readers have a different app.kubernetes.io/name.
"""

from typing import Final

from kvoperator.model import names
from kvoperator.model.reading import Reader, SpecError

__all__ = [
    "MAX_READERS",
    "ROLE",
    "all_members_selector",
    "read_readers",
    "reader_host",
    "reader_labels",
    "reader_name",
    "reader_ordinal",
    "reader_selector",
    "workload_name",
]

MAX_READERS: Final = 16
ROLE: Final = "reader"
"""The value of the label `kvcluster.dev/role`. Monitoring tells readers from voters by it."""


def read_readers(spec: Reader) -> int:
    count = spec.integer("readers", 0)
    if not 0 <= count <= MAX_READERS:
        raise SpecError(spec.path("readers"), count, f"between 0 and {MAX_READERS}")
    return count


def workload_name(cluster: str) -> str:
    return f"{cluster}-reader"


def reader_name(cluster: str, ordinal: int) -> str:
    return names.pod_name(workload_name(cluster), ordinal)


def reader_ordinal(cluster: str, name: str) -> int | None:
    return names.ordinal_of(workload_name(cluster), name)


def reader_host(cluster: str, namespace: str, ordinal: int) -> str:
    return f"{reader_name(cluster, ordinal)}.{names.headless_name(cluster)}.{namespace}.svc"


def reader_selector(cluster: str) -> dict[str, str]:
    return {"app.kubernetes.io/name": names.READER_APP, names.LABEL_CLUSTER: cluster}


def reader_labels(cluster: str) -> dict[str, str]:
    return {**names.common_labels(cluster, "member"), **reader_selector(cluster), names.LABEL_ROLE: ROLE}


def all_members_selector(cluster: str) -> dict[str, str]:
    """Labels that select all members' pods, with or without a vote."""
    return {"app.kubernetes.io/component": "member", names.LABEL_CLUSTER: cluster}
