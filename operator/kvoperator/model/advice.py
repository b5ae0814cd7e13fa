"""`status.advice`: the requests that the conditions' messages suggest, for programs."""

from typing import TypedDict

__all__ = ["Advice"]


class Advice(TypedDict, total=False):
    """The CRD describes the fields."""

    recoverFrom: str
    appliedEntries: dict[str, int]
    adoptVolumes: str
    mayBeCopied: bool
