"""What gives a pod its role in a cloud: its service account, labels and annotations."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from kvoperator.model.reading import Reader, SpecError

__all__ = ["Identity", "read_pod_metadata"]


@dataclass(frozen=True, slots=True)
class Identity:
    service_account: str | None = None
    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)

    def over(self, default: "Identity") -> "Identity":
        """This identity, with the values of ``default`` where it has none."""
        return Identity(
            self.service_account or default.service_account,
            {**default.labels, **self.labels},
            {**default.annotations, **self.annotations},
        )


def read_pod_metadata(metadata: Reader) -> tuple[dict[str, str], dict[str, str]]:
    """The labels and annotations that a user adds to a pod."""
    labels, annotations = metadata.text_map("labels"), metadata.text_map("annotations")
    for name, values in (("labels", labels), ("annotations", annotations)):
        for key in values:
            is_reserved_label = name == "labels" and key.startswith("app.kubernetes.io/")
            if is_reserved_label or key.startswith("kvcluster.dev/"):
                raise SpecError(metadata.path(name), key, "a key outside the operator's own prefixes")
    return labels, annotations
