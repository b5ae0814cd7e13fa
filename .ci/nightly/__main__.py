"""Runs and lists the slices of `make nightly`."""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from math import inf
from pathlib import Path

from nightly.parts import ROOT, Slice, queues, read_parts, select
from nightly.results import Results
from nightly.runner import Runner

#: With one of these variables, a part runs fewer tests, or tests something other than this commit.
NARROWING = re.compile(
    r"APPS|ARGS|FORMER|KUBECONFIG|KUBE_VERSION|KVNODE_PURE|MARKS|MEMBERS|MYPYC_OPT_LEVEL|ONLY|PYTEST_ADDOPTS"
    r"|PLANT|REPLAY|REQUESTS|STORY|SUBJECT|YEARS|(E2E|KVOPERATOR|RAFT)_.*"
    r"|KVTEST_(?!CHROMIUM|NO_SKIPS|THOROUGH).*"
)


def _git(*arguments: str) -> str:
    """Return the output, which is empty after an error."""
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True).stdout.strip()


def _tested_commit() -> str:
    """Return the last commit, or "" if this run tests less than all of it, or something else."""
    tested_files = ":!.ci/nightly/results.json"  # so results can be committed during a run
    differences = sorted(name for name, value in os.environ.items() if value and NARROWING.fullmatch(name))
    if _git("status", "--porcelain", tested_files):
        differences.append("uncommitted changes")
    if differences:
        print(f"A run with {', '.join(differences)} is not recorded.", file=sys.stderr)
        return ""
    return _git("log", "-1", "--format=%H", "--", tested_files)[:8]


def _print_unproven(slices: Sequence[Slice], results: Results) -> None:
    from kvtest.released import RELEASES  # not at the top: other actions run without an environment

    if not _git("log", "-1", RELEASES[-1]):
        print("Without the git history, it is unknown which slices have passed since the last release.")
        return
    since = _git("rev-list", f"{RELEASES[-1]}..HEAD").split()
    if names := [slice_.name for slice_ in slices if not results.has_passed(slice_, since)]:
        print(f"These slices of `make nightly` haven't passed since the release {RELEASES[-1]}:", *names)


def _stop_on_signals(runner: Runner) -> None:
    def stop(*_: object) -> None:
        runner.stop()
        with suppress(OSError):  # after SIGHUP, the terminal is gone
            os.write(sys.stderr.fileno(), b"Stopping. With a lab, this takes some minutes.\n")

    signal.signal(signal.SIGINT, stop)
    signal.signal(signal.SIGTERM, stop)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup ignores it
        signal.signal(signal.SIGHUP, stop)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m nightly", description=__doc__)
    parser.add_argument("action", choices=["run", "due", "list", "unproven", "matrix", "packages"])
    parser.add_argument("names", nargs="*", help="classes, parts or slices; the default is all (PART=)")
    parser.add_argument("--seed", type=int, help="the default is a new one, or the one that failed (SEED=)")
    parser.add_argument("--minutes", type=float, default=inf, help="the time for all slices (MINUTES=)")
    parser.add_argument("--release", action="store_true", help="only the parts that a release waits for")
    options = parser.parse_args()
    slices = select(read_parts(Path(__file__).with_name("parts.toml")), options.names)
    slices = [slice_ for slice_ in slices if slice_.part.gates_release or not options.release]
    results = Results(Path(__file__).with_name("results.json"))

    if options.action == "matrix":
        print(json.dumps(sorted({slice_.part.name for slice_ in slices})))
    elif options.action == "packages":
        print(*sorted({package for slice_ in slices for package in slice_.part.packages}))
    elif options.action == "list":
        for slice_ in slices:
            print(f"{slice_.name:22}{slice_.part.kind:10}{results.of(slice_) or 'no recorded run'}")
        total_s = results.seconds(slices)
        shared_s = [results.seconds(queue) for queue in queues([s for s in slices if not s.part.alone])]
        run_s = total_s - sum(shared_s) + max(shared_s, default=0)
        print(f"These runs took {total_s / 60:.0f} minutes, or {run_s / 60:.0f} with the queues in parallel.")
    elif options.action == "unproven":
        _print_unproven(slices, results)
    else:
        ordered = [results.oldest_first(slices)] if options.action == "due" else queues(slices)
        runner = Runner(results, _tested_commit, options.seed)
        _stop_on_signals(runner)
        return 0 if runner.run(*ordered, budget_s=60 * options.minutes) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
