"""`spec.config.quotaCompaction`: whether members compact their history when they near the storage quota."""

from dataclasses import dataclass

from kvoperator.model.reading import Reader, SpecError

__all__ = ["QuotaCompaction", "read_quota_compaction"]


@dataclass(frozen=True, slots=True, kw_only=True)
class QuotaCompaction:
    is_enabled: bool = True
    min_revisions: int | None = None
    """None means the member's own default."""


def read_quota_compaction(config: Reader) -> QuotaCompaction | None:
    if not config.has("quotaCompaction"):
        return None
    reader = config.section("quotaCompaction")
    is_enabled, revisions = reader.boolean("enabled", True), reader.optional_integer("minRevisions")
    reader.reject_unknown_fields()
    if revisions is not None and revisions < 0:
        raise SpecError(reader.path("minRevisions"), revisions, "at least 0")
    return QuotaCompaction(is_enabled=is_enabled, min_revisions=revisions)
