"""Choosing the members' image."""

import re
from collections.abc import Iterable
from dataclasses import replace

from kvoperator.model.spec import ImageSpec

__all__ = ["node_image", "oldest_first", "version_of", "with_image"]


def node_image(image: ImageSpec, default: str) -> str:
    """The members' image.

    Parts that the spec leaves out come from ``default``, the operator's default image when the cluster was
    created. A newer operator thus doesn't change the image.
    """
    default_repository, default_tag, default_digest = _parts(default)
    repository = image.repository or default_repository
    version = image.version or default_tag
    # An image in another repository may have been rebuilt and have another digest. So use the default digest
    # there only if there is no default tag.
    if image.version is None and default_digest and (repository == default_repository or not default_tag):
        version = f"@{default_digest}"
    return f"{repository}{'' if version.startswith('@') or not version else ':'}{version}"


def version_of(image: str) -> str:
    """The image's tag, or its digest if it has no tag."""
    _, tag, digest = _parts(image)
    return tag or digest


def oldest_first(versions: Iterable[str]) -> list[str]:
    """Sort versions by their numbers, so that 0.9.0 comes before 0.10.0."""
    return sorted(versions, key=lambda version: ([int(n) for n in re.findall("[0-9]+", version)], version))


def with_image(spec: ImageSpec, image: str) -> ImageSpec:
    """The same settings for another image."""
    repository, tag, digest = _parts(image)
    return replace(spec, repository=repository, version=tag + (digest and f"@{digest}") or None)


def _parts(image: str) -> tuple[str, str, str]:
    """Repository, tag and digest."""
    rest, _, digest = image.partition("@")
    # Only a colon after the last slash starts a tag. An earlier one belongs to the registry's port.
    slash, colon = rest.rfind("/"), rest.rfind(":")
    return (rest[:colon], rest[colon + 1 :], digest) if colon > slash else (rest, "", digest)
