"""Runs two checkouts as the followers of one cluster, and compares the CPU time of their main threads.

    python tests/tools/bench/twins.py [--checkout DIRECTORY] [--stages] [--pod-bytes N]

The traffic is that of control_plane.py. Both followers get the same entries and an equal share of the clients
at the same time, so a busy machine slows them alike. Without a checkout, the ratio shows the noise,
which is about 0.05.

With --stages, it also divides the time of the leader's main thread, which needs `perf`. No stage dominates.
A member gains nothing from mimalloc, compiled classes for Raft's messages, or a Python newer than 3.11.
"""

import argparse
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import stages
from control_plane import FLAGS, Run, add_load_options, build, running_clients
from servers import SERVERS, Cluster, command_of, running_cluster
from vs_etcd import let_the_first_lead

LEADER, OURS, OTHER = range(3)


def measure(cluster: Cluster, run: Run, phase: str, seconds: int, profile: stages.Profile | None) -> str:
    """Return a phase's row of the table."""
    before = [cluster.main_thread_cpu_s(member) for member in (OURS, OTHER)]
    with ExitStack() as stack:
        if profile is not None:
            stack.enter_context(profile.recording(phase, cluster.members[LEADER].pid))
        run.ask(phase, seconds)
    if run.report["leader"] != LEADER:
        sys.exit(f"the leader has changed in the phase {phase!r}")
    ours, other = (
        (cluster.main_thread_cpu_s(member) - then) / run.report["requests"] * 1e6
        for member, then in zip((OURS, OTHER), before, strict=True)
    )
    rate = run.report["requests"] / run.report["seconds"]
    memory = " / ".join(f"{cluster.heap_bytes(member) >> 20}" for member in (OURS, OTHER))
    return f"| {phase} | {rate:,.0f} | {ours:,.0f} | {other:,.0f} | {ours / other:.2f} | {memory} |"


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add_load_options(parser)
    parser.add_argument("--checkout", type=Path, help="the other follower")
    parser.add_argument("--stages", action="store_true")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that members and their data are removed
    other = command_of(given.checkout) if given.checkout else ""
    print("| phase | requests/s | kvcluster, µs a request | the other | ratio | anonymous memory, MiB |")
    print("|---" * 6 + "|")
    with tempfile.TemporaryDirectory(prefix="kvcluster-bench-", dir=given.directory) as name:
        directory = Path(name)
        program, profile = build(directory), stages.Profile(directory) if given.stages else None
        with (
            running_cluster(SERVERS["ours"], 3, directory, FLAGS, is_tls=True, last_command=other) as cluster,
            running_clients(program, cluster, given) as run,
        ):
            let_the_first_lead(cluster)
            print(measure(cluster, run, "rest", given.rest_s, profile), flush=True)
            run.ask("fill")
            print(measure(cluster, run, "held", given.held_s, profile), flush=True)
            print(measure(cluster, run, "highest", given.highest_s, profile), flush=True)
        if profile is not None:
            given.out.mkdir(parents=True, exist_ok=True)
            print(f"\n{profile.markdown(given.out)}")
    return int(bool(run.report["failed"] or run.report["missing"]))


if __name__ == "__main__":
    sys.exit(main())
