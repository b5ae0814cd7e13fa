"""`spec.agents`: pod settings for the archiver, the follower and snapshot Jobs, as policies may require."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from kvoperator.model.reading import Reader

__all__ = ["AgentsSpec", "read_agents"]

_POD_FIELDS: Final = ("priorityClassName", "serviceAccountName")
_PROBES: Final = ("livenessProbe", "readinessProbe")


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentsSpec:
    """PodSpec and container fields. They are defaults: values that the operator sets take precedence."""

    pod: Mapping[str, str] = field(default_factory=dict)
    container: Mapping[str, object] = field(default_factory=dict)

    @property
    def service_account(self) -> str | None:
        return self.pod.get("serviceAccountName")


def read_agents(reader: Reader) -> AgentsSpec:
    agents = AgentsSpec(
        pod={name: text for name in _POD_FIELDS if (text := reader.text(name))},
        container={name: probe for name in _PROBES if (probe := reader.value(name))},
    )
    reader.reject_unknown_fields()
    return agents
