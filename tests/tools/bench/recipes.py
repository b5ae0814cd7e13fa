"""What a view costs its process, and what a health check costs beside etcd's etcdctl.

make bench NAME=recipes
"""

import resource
import subprocess
import sys
import time
import tracemalloc
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from kvclient.sync import Client
from kvclient.txn import op_put
from kvtest.certificates import TestAuthority
from kvtest.processes import ClusterProcesses
from kvtest.programs import program
from kvtest.waiting import DEADLINE_S


def measure_view(kv: Client, count: int) -> None:
    for first in range(kv.count_prefix("view/"), count, 100):
        kv.txn(success=[op_put(f"view/{number:015}", bytes(100)) for number in range(first, first + 100)])
    rounds = []
    for _ in range(3):
        begun_s, cpu_s = time.monotonic(), time.process_time()
        with kv.view("view/") as view:
            wall_s, loaded_s = time.monotonic() - begun_s, time.process_time()
            for number in range(100):
                revision = kv.put(f"view/{number:015}", bytes(100))
                view.wait(lambda state, revision=revision: state.revision >= revision)
            rounds.append((wall_s, loaded_s - cpu_s, (time.process_time() - loaded_s) * 10))
    tracemalloc.start()
    with kv.view("view/"):
        size_mb = tracemalloc.get_traced_memory()[0] / 1e6
    tracemalloc.stop()
    text = "{} keys: {:.0f} MB; start {:.2f} s, CPU {:.2f} s; CPU to put a key and see it {:.1f} ms"
    print(text.format(count, size_mb, *map(median, zip(*rounds, strict=True))))


def measure_probe(ours: Path, *options: str) -> None:
    def cpu_s(tool: Path | str) -> float:
        before_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        subprocess.run([tool, *options, "endpoint", "health"], check=True, capture_output=True)
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before_s

    rounds = [[cpu_s(tool) for tool in (program("etcdctl"), ours, ours.resolve())] for _ in range(9)]
    text = "{}: CPU of etcd's etcdctl {:.3f} s, of ours {:.3f} s, of kvctl {:.3f} s"
    print(text.format(options[0], *map(median, zip(*rounds, strict=True))))


def main(folder: Path) -> None:
    (etcdctl := folder / "etcdctl").symlink_to(Path(sys.executable).with_name("kvctl"))
    tls = TestAuthority(folder).issue("member")
    with ClusterProcesses(folder, tls=tls) as cluster:
        files = f"--cacert={tls.ca_file}", f"--cert={tls.cert_file}", f"--key={tls.key_file}"
        measure_probe(etcdctl, f"--endpoints={cluster.endpoints[0]}", *files)
    cluster[0].wipe()
    with ClusterProcesses(folder) as cluster, Client(cluster.endpoints, timeout_s=DEADLINE_S) as kv:
        measure_probe(etcdctl, f"--endpoints={cluster.endpoints[0]}")
        for count in 10_000, 100_000:
            measure_view(kv, count)


if __name__ == "__main__":
    with TemporaryDirectory() as scratch:
        main(Path(scratch))
