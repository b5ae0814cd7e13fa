"""Decodes Secrets, and builds the manifests of those that hold passwords."""

import base64
from collections.abc import Mapping

from kvoperator.manifests.metadata import Manifest
from kvoperator.model.common_metadata import CommonMetadata

__all__ = ["content_of", "secret_with"]


def content_of(secret: Manifest | None) -> dict[str, bytes]:
    return {key: base64.b64decode(value or "") for key, value in ((secret or {}).get("data") or {}).items()}


def secret_with(
    content: Mapping[str, bytes], metadata: Manifest, live: Manifest | None, common: CommonMetadata
) -> Manifest:
    """The Secret with this content and metadata. It keeps other people's labels and annotations."""
    live = live or {"apiVersion": "v1", "kind": "Secret", "type": "Opaque", "metadata": {}}
    merged = {
        key: {**(live["metadata"].get(key) or {}), **value} if isinstance(value, dict) else value
        for key, value in metadata.items()
    }
    for part, patch in common.patch_for(live["metadata"], metadata).items():
        patched = {**(merged.get(part) or live["metadata"].get(part) or {}), **patch}
        merged[part] = {key: value for key, value in patched.items() if value is not None}
    return {
        **live,
        # The API server leaves out empty fields, so they would look like a difference.
        "metadata": {key: value for key, value in {**live["metadata"], **merged}.items() if value},
        "data": {key: base64.b64encode(value).decode() for key, value in content.items()},
    }
