"""Runs etcd's ``benchmark`` and reads its results."""

import re
import shlex
import subprocess
from collections.abc import Sequence

from servers import PROGRAMS, Cluster

__all__ = ["FailedError", "measure", "run"]

TIMEOUT_S = 300
#: The approximate rate of both servers. It determines the number of requests.
EXPECTED_PER_S = 5000

_ARGUMENTS = {
    "put": "put --key-size=8 --val-size=256 --key-space-size=100000",
    "range": "range foo",
}


class FailedError(Exception):
    """The benchmark reported errors or no rate."""


def run(cluster: Cluster, arguments: str, inside: Sequence[str] = ()) -> dict[str, float]:
    """Run it once and return the requests per second and their latencies. ``inside`` precedes the command.

    Raises:
        FailedError: requests failed.
    """
    done = subprocess.run(
        [*inside, PROGRAMS / "benchmark", *cluster.client_flags, *shlex.split(arguments)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    rates = re.findall(r"Requests/sec:\s*([\d.]+)", done.stdout)
    quantiles = dict(re.findall(r"(50|99)% in ([\d.]+) secs", done.stdout))
    if done.returncode != 0 or not rates or "Error distribution" in done.stdout:
        raise FailedError(" ".join(done.stdout[-300:].split()))
    return {
        "per_s": float(rates[-1]),
        "p50_ms": float(quantiles.get("50", "nan")) * 1e3,
        "p99_ms": float(quantiles.get("99", "nan")) * 1e3,
    }


def measure(cluster: Cluster, name: str, clients: int, duration_s: float) -> dict[str, float]:
    """Put or read for about ``duration_s``, with ten clients per connection."""
    connections = max(1, clients // 10)
    total = int(duration_s * min(EXPECTED_PER_S, 500 * clients))
    return run(cluster, f"--conns={connections} --clients={clients} {_ARGUMENTS[name]} --total={total}")
