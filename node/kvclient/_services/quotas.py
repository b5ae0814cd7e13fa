"""Quotas for prefixes."""

from kvnode.pb import quota_pb2 as pb
from kvnode.status import StatusCode

from kvclient._base.arguments import check_type
from kvclient._transport.connection import Connections
from kvclient.errors import KvClientError
from kvclient.keys import as_bytes
from kvclient.methods import Method, Req, Resp

__all__ = ["NoQuotasError", "QuotaCalls"]


class NoQuotasError(KvClientError):
    """The server is etcd, or a version of kvcluster without quotas for prefixes."""


class QuotaCalls:
    """Calls of the Quotas service; reached as ``client.quotas``.  Each may raise `NoQuotasError`."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections

    async def set(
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
        """Add a rule, or replace the one with this prefix.  A limit of 0 means none.

        If ``prefix`` ends with ``*/``, each subfolder gets these limits, unless another rule names it.
        A program can name itself as the ``owner``, to recognize its rules later.
        """
        rule = pb.QuotaRule(
            prefix=as_bytes(prefix, "prefix"),
            max_keys=_checked("max_keys", max_keys),
            max_bytes=_checked("max_bytes", max_bytes),
            max_bytes_per_second=_checked("max_bytes_per_second", max_bytes_per_second),
            report_only=report_only,
            owner=owner,
        )
        await self._call("Set", pb.QuotaSetRequest(rule=rule), pb.QuotaSetResponse, timeout_s)

    async def delete(self, prefix: str | bytes, *, timeout_s: float | None = None) -> bool:
        """Delete the rule with exactly this prefix, but no keys.  Return whether there was one."""
        request = pb.QuotaDeleteRequest(prefix=as_bytes(prefix, "prefix"))
        return (await self._call("Delete", request, pb.QuotaDeleteResponse, timeout_s)).deleted

    async def list(self, *, timeout_s: float | None = None) -> pb.QuotaRules:
        """Return all ``rules``, in order of prefix."""
        return (await self._call("List", pb.QuotaListRequest(), pb.QuotaListResponse, timeout_s)).quotas

    async def usage(
        self, prefix: str | bytes = b"", *, limit: int = 0, timeout_s: float | None = None
    ) -> pb.QuotaUsageResponse:
        """Return the ``usages`` under ``prefix``, or of the rule with that pattern.

        The fullest come first, and there are at most 5,000.
        """
        request = pb.QuotaUsageRequest(prefix=as_bytes(prefix, "prefix"), limit=_checked("limit", limit))
        return await self._call("Usage", request, pb.QuotaUsageResponse, timeout_s)

    async def _call(self, name: str, request: Req, response: type[Resp], timeout_s: float | None) -> Resp:
        path = f"/kvcluster.Quotas/{name}"
        is_read = name in ("List", "Usage")
        method: Method[Req, Resp] = Method(
            path, type(request).SerializeToString, response.FromString, is_read
        )
        try:
            return await self._connections.unary(method, request, timeout_s=timeout_s)
        except KvClientError as error:
            if error.code is not StatusCode.UNIMPLEMENTED:
                raise
            text = "this server has no quotas for prefixes; they need kvcluster"
            raise NoQuotasError(text, code=error.code, endpoint=error.endpoint) from error


def _checked(name: str, limit: int) -> int:
    check_type(name, limit, int, "an int")
    if not 0 <= limit < 1 << 63:
        raise ValueError(f"{name} must be 0 or more, and below 2**63, not {limit}")
    return limit
