"""Finds sizes such as `512m`. Docker and Java read that as megabytes, and Kubernetes as 0.512 bytes."""

from collections.abc import Iterator, Mapping

from kvoperator.model.quantity import parse_quantity
from kvoperator.model.reading import SpecError

__all__ = ["refuse_tiny_limits", "unit_mistakes"]


def unit_mistakes(path: str, quantities: Mapping[str, str]) -> Iterator[SpecError]:
    for name in ("memory", "ephemeral-storage", "size"):
        text = quantities.get(name, "")
        # Kubernetes itself writes 1.1Gi as 1181116006400m.
        if text.endswith("m") and 0 < parse_quantity(text) < 2**20:
            yield SpecError(
                f"{path}.{name}", text, f"written as {text[:-1]}Mi: m means thousandths of a byte"
            )


def refuse_tiny_limits(resources: Mapping[str, Mapping[str, str]]) -> Mapping[str, Mapping[str, str]]:
    """Return ``resources``. Raises SpecError for a limit such as 512m, with which no container can run."""
    for mistake in unit_mistakes("spec.resources.limits", resources.get("limits", {})):
        raise mistake
    return resources
