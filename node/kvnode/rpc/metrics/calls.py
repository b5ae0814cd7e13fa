"""Metrics of clients' calls, named as in go-grpc-prometheus."""

from collections.abc import Iterator

from kvnode.rpc.metrics.text import Family, Labels, histograms, labelled
from kvnode.rpc.stats import MethodStats, RpcStats
from kvnode.status import StatusCode

__all__ = ["call_metrics"]

#: Names of the status codes as Go's gRPC spells them, by number.
_CODE_NAMES = (
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
)


def call_metrics(stats: RpcStats, *, is_extensive: bool) -> Iterator[Family]:
    """Yield the metrics.  As in etcd, durations need ``is_extensive``, and unused codes are listed as 0."""
    methods = [(_labels(method), method) for method in stats.all_methods()]
    yield labelled(
        "counter",
        "grpc_server_started_total",
        "RPCs started.",
        [(labels, method.started) for labels, method in methods],
    )
    # Labels are sorted by name, as in Go's library.
    yield labelled(
        "counter",
        "grpc_server_handled_total",
        "RPCs completed, by status code.",
        [
            ((("grpc_code", _CODE_NAMES[code]), *labels), count)
            for labels, method in methods
            for code, count in enumerate(method.handled)
        ],
    )
    yield labelled(
        "counter",
        "grpc_server_msg_received_total",
        "Messages received.",
        [
            (labels, method.started if method.kind == "unary" else method.received)
            for labels, method in methods
        ],
    )
    yield labelled(
        "counter",
        "grpc_server_msg_sent_total",
        "Messages sent.",
        [
            (labels, method.handled[StatusCode.OK] if method.kind == "unary" else method.sent)
            for labels, method in methods
        ],
    )
    yield labelled(
        "counter",
        "etcd_server_client_requests_total",
        "RPCs by the API version that the client names.",
        [
            ((("client_api_version", version), ("type", kind)), count)
            for version, client in sorted(stats.clients.items())
            for kind, count in (("stream", client.streams), ("unary", client.unary))
            if count
        ],
    )
    if is_extensive:
        yield histograms(
            "grpc_server_handling_seconds",
            "Time from a request to the end of its answer.",
            {labels: method.duration_s for labels, method in methods},
        )


def _labels(method: MethodStats) -> Labels:
    return (("grpc_method", method.method), ("grpc_service", method.service), ("grpc_type", method.kind))
