"""Prometheus metrics with etcd's names, so that its dashboards and alerts work.

etcd's names are used only where their meaning is the same; all others begin with ``kvnode_``.  Values are
read at scrape time, so requests only have to increment plain numbers.
"""

from collections.abc import Callable, Iterable

from kvnode.api.server import Services
from kvnode.config.settings import MetricsDetail
from kvnode.rpc.metrics.calls import call_metrics
from kvnode.rpc.metrics.disk import disk_metrics
from kvnode.rpc.metrics.follow import follow_metrics
from kvnode.rpc.metrics.load import load_metrics
from kvnode.rpc.metrics.logs import log_metrics
from kvnode.rpc.metrics.memory import memory_metrics
from kvnode.rpc.metrics.network import network_metrics
from kvnode.rpc.metrics.process import process_metrics
from kvnode.rpc.metrics.quotas import quota_metrics
from kvnode.rpc.metrics.readers import reader_metrics
from kvnode.rpc.metrics.server import server_metrics
from kvnode.rpc.metrics.store import store_metrics
from kvnode.rpc.metrics.text import Family, render
from kvnode.rpc.stats import RpcStats
from kvnode.server.member import Member

__all__ = ["Metrics"]


class Metrics:
    """Renders all metrics of one member."""

    def __init__(self, member: Member, rpc: RpcStats, services: Services) -> None:
        is_extensive = member.config.metrics is MetricsDetail.EXTENSIVE
        self._parts: tuple[Callable[[], Iterable[Family]], ...] = (
            lambda: server_metrics(member, services.probes),
            lambda: store_metrics(member, services),
            lambda: follow_metrics(member),
            lambda: quota_metrics(member),
            lambda: reader_metrics(member),
            lambda: disk_metrics(member.stats),
            lambda: memory_metrics(member.memory),
            lambda: load_metrics(services.gate),
            lambda: network_metrics(member, rpc),
            lambda: log_metrics(services.audit),
            lambda: call_metrics(rpc, is_extensive=is_extensive),
            process_metrics,
        )

    def render(self) -> bytes:
        """Return the metrics in Prometheus' text format."""
        return render(family for part in self._parts for family in part())
