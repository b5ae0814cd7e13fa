"""Measures the CPU time and the peak memory of `kvctl import` and `kvctl export`."""

import argparse
import filecmp
import os
import sys
import tempfile
import time
from pathlib import Path

from kvnode.pb.kv_pb2 import KeyValue
from kvtools.keyfiles.entries import Format
from kvtools.keyfiles.export import Encoder
from kvtools.local import LocalCluster


def write_file(path: Path, count: int, file_format: Format) -> None:
    """Keys have 20 bytes, and values 100."""
    encoder = Encoder(file_format)
    with path.open("wb") as file:
        for start in range(0, count, 1000):
            numbers = range(start, min(start + 1000, count))
            file.write(encoder.encode(KeyValue(key=b"app/%016d" % n, value=b"%0100d" % n) for n in numbers))
        file.write(encoder.end())


def measure(label: str, cluster: LocalCluster, *args: str | Path) -> None:
    options = [f"--endpoints={cluster.endpoints[0]}", "--command-timeout=2m", "--dial-timeout=2m"]
    command = [sys.executable, "-m", "kvclient", *options, *args]
    quiet = [(os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)]
    start_s = time.monotonic()
    _, status, usage = os.wait4(os.posix_spawn(sys.executable, command, os.environ, file_actions=quiet), 0)
    if status:
        sys.exit(f"{label} has failed")
    cpu_s, took_s = usage.ru_utime + usage.ru_stime, time.monotonic() - start_s
    print(f"{label}: {cpu_s:.1f} s of CPU, {usage.ru_maxrss >> 10} MiB, {took_s:.0f} s in all", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("keys", type=int, nargs="*", default=[100_000, 1_000_000])
    for count in parser.parse_args().keys:
        with tempfile.TemporaryDirectory() as folder, LocalCluster() as cluster:
            given, as_json, as_yaml = (Path(folder, name) for name in ("in.json", "out.json", "out.yaml"))
            write_file(given, count, "json")
            measure(f"{count} keys, import JSON, all new", cluster, "import", given, "--yes")
            measure(f"{count} keys, export JSON", cluster, "export", "app/", as_json)
            if not filecmp.cmp(given, as_json, shallow=False):
                sys.exit("the export differs from the imported file")
            measure(f"{count} keys, export YAML", cluster, "export", "app/", as_yaml)
            measure(f"{count} keys, import YAML, all unchanged", cluster, "import", as_yaml)


if __name__ == "__main__":
    main()
