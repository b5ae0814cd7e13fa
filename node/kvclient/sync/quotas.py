"""Quotas for prefixes, for code without asyncio."""

from kvnode.pb import quota_pb2 as pb

from kvclient._services.quotas import QuotaCalls
from kvclient.sync.runner import Runner

__all__ = ["Quotas"]


class Quotas:
    """Reached as ``client.quotas``.  Each call may raise `NoQuotasError`."""

    def __init__(self, thread: Runner, calls: QuotaCalls) -> None:
        self._thread, self._calls = thread, calls

    def set(
        self,
        prefix: str | bytes,
        *,
        max_keys: int = 0,
        max_bytes: int = 0,
        max_bytes_per_second: int = 0,
        report_only: bool = False,
        owner: str = "",
        timeout_s: float | None = None,
    ) -> None:
        """Add or replace the rule for a prefix, or with ``*/`` for each subfolder.  0 means no limit."""
        setting = self._calls.set(
            prefix,
            max_keys=max_keys,
            max_bytes=max_bytes,
            max_bytes_per_second=max_bytes_per_second,
            report_only=report_only,
            owner=owner,
            timeout_s=timeout_s,
        )
        self._thread.run(setting)

    def delete(self, prefix: str | bytes, *, timeout_s: float | None = None) -> bool:
        """Delete the rule with exactly this prefix, but no keys.  Return whether there was one."""
        return self._thread.run(self._calls.delete(prefix, timeout_s=timeout_s))

    def list(self, *, timeout_s: float | None = None) -> pb.QuotaRules:
        """Return all ``rules``, in order of prefix."""
        return self._thread.run(self._calls.list(timeout_s=timeout_s))

    def usage(
        self, prefix: str | bytes = b"", *, limit: int = 0, timeout_s: float | None = None
    ) -> pb.QuotaUsageResponse:
        """Return the ``usages`` under ``prefix``, or of the rule with that pattern.

        The fullest come first, and there are at most 5,000.
        """
        return self._thread.run(self._calls.usage(prefix, limit=limit, timeout_s=timeout_s))
