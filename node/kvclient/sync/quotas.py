"""Quotas for prefixes, for code without asyncio."""

from kvclient._services.quotas import QuotaCalls
from kvclient.sync.runner import Runner, blocking

__all__ = ["Quotas"]


class Quotas:
    """Reached as ``client.quotas``.  Each call may raise `NoQuotasError`."""

    def __init__(self, thread: Runner, calls: QuotaCalls) -> None:
        self._thread, self._client = thread, calls

    set = blocking(QuotaCalls.set)
    delete = blocking(QuotaCalls.delete)
    list = blocking(QuotaCalls.list)
    usage = blocking(QuotaCalls.usage)
