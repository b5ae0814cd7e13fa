"""Choosing the members' image."""

import re
from dataclasses import replace

from kvoperator.model.spec import ImageSpec

__all__ = ["is_first_version", "is_older", "max_revision", "node_image", "version_of", "with_image"]


def node_image(image: ImageSpec, default: str) -> str:
    """The members' image.

    Parts that the spec leaves out come from ``default``, the operator's default image when the cluster was
    created. A newer operator thus doesn't change the image.
    """
    default_repository, default_tag, default_digest = _parts(default)
    repository = image.repository or default_repository
    version = image.version or default_tag
    # A copy in another repository may have been built anew, so there the digest counts only without a tag.
    if image.version is None and default_digest and (repository == default_repository or not default_tag):
        version = f"@{default_digest}"
    return f"{repository}{'' if version.startswith('@') or not version else ':'}{version}"


def version_of(image: str) -> str:
    """The image's tag, or its digest if it has no tag."""
    _, tag, digest = _parts(image)
    return tag or digest


def is_first_version(image: str) -> bool:
    return version_of(image).removeprefix("v").startswith("0.1.")


def max_revision(member_image: str, agent_image: str) -> int | None:
    """The highest revision that members before version 0.4.0 can list; None for later ones."""
    return (1 << 37) - 1 if is_older(member_image, (0, 4), agent_image) else None


def is_older(member_image: str, version: tuple[int, int], agent_image: str) -> bool:
    """Judge by the tag, for when no member runs. A tag without a version is new if it is the agent's."""
    tag = version_of(member_image)
    match = re.match(r"v?(\d+)\.(\d+)", tag)
    return (int(match[1]), int(match[2])) < version if match else tag != version_of(agent_image)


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
