"""Runs the slices of `make nightly`, and records their results."""

import argparse
import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from math import inf
from pathlib import Path

from nightly.parts import ROOT, Slice, read_parts, select
from nightly.results import Result, Results

SLICE_LIMIT_S = 20 * 60
#: How long an interrupted command may take to stop its members or its Kubernetes.
STOP_S = 120
#: With one of these variables, a part runs fewer tests, or tests something other than this commit.
NARROWING = re.compile(
    r"APPS|ARGS|E2E_STORE|FORMER|KUBECONFIG|KVNODE_PURE|MARKS|MEMBERS|ONLY|PYTEST_ADDOPTS|REPLAY|REQUESTS|STORY"
    r"|KVTEST_(DIST|FORM|SEED|SERVER)|(KVOPERATOR|RAFT)_(REWRITE|SEEDS)"
)


class Runner:
    """Runs slices at one commit. Without a commit, it records nothing."""

    def __init__(self, results: Results, commit: str | None, limit_s: float = SLICE_LIMIT_S) -> None:
        self._results = results
        self._commit = commit
        self._limit_s = limit_s
        #: For each preparation that has run: whether it succeeded.
        self._prepared: dict[str, bool] = {}
        #: Consecutive slices on Kubernetes share one lab.
        self._has_lab = False

    def run(self, slices: Sequence[Slice], seed: int | None = None, budget_s: float = inf) -> bool:
        """Run slices, even after a failure. Return whether all that ran have passed.

        The first slice always runs. The run ends before one that took longer than the rest of the budget.
        """
        deadline_s = time.monotonic() + budget_s
        done: dict[str, Result] = {}
        try:
            for slice_ in slices:
                last = self._results.of(slice_)
                if done and time.monotonic() + (last.seconds if last else 0) > deadline_s:
                    break
                self._use_lab(slice_.part.is_on_kubernetes)
                # With the last seed, a new failure comes from a change, and no old one vanishes by chance.
                last_seed = last.seed if last else 0
                done[slice_.name] = self._run_slice(slice_, last_seed if seed is None else seed)
                if done[slice_.name].failure:
                    self._use_lab(False)  # a node may still be down
        finally:
            self._use_lab(False)
        for name, result in done.items():
            print(
                f"{result.seconds:5} s  make nightly PART={name} SEED={result.seed}:",
                result.failure or "passed",
            )
        return not any(result.failure for result in done.values())

    def _use_lab(self, is_needed: bool) -> None:
        """Stop the lab when its use ends, and an older one when it begins. A slice starts the lab."""
        if is_needed != self._has_lab and not (os.environ.get("E2E_KEEP") or os.environ.get("KUBECONFIG")):
            _shell("tests/tools/kube/kube down", {}, None)
        self._has_lab = is_needed

    def _run_slice(self, slice_: Slice, seed: int) -> Result:
        print(f"=== make nightly PART={slice_.name} SEED={seed}", flush=True)
        preparation = slice_.part.preparation
        if preparation not in self._prepared:
            self._prepared[preparation] = not _shell(preparation, {}, None)
        begun_s = time.monotonic()
        if self._prepared[preparation]:
            failure = _shell(slice_.part.command, _variables(slice_, seed), self._limit_s)
        else:
            failure = "could not be prepared"
        ended = datetime.now(UTC).isoformat(timespec="seconds")
        result = Result(self._commit or "", failure, round(time.monotonic() - begun_s), seed, ended)
        if self._commit:
            self._results.record(slice_, result)
        return result


def _variables(slice_: Slice, seed: int) -> dict[str, str]:
    return {
        "E2E_GROUPS": ",".join(slice_.part.groups),
        "E2E_KEEP": "1",
        "SEED": str(seed * slice_.part.slices + slice_.number),
        "SLICE": str(slice_.number),
        "SLICES": str(slice_.part.slices),
        "TESTS": " ".join(slice_.part.files),
        "VENV_PYTHON": sys.executable,
    }


def _shell(command: str, variables: Mapping[str, str], limit_s: float | None) -> str:
    """Run a command. Return why it failed, or an empty string."""
    # Through MAKEFLAGS, the caller's SEED= would override that of the slice.
    settings = os.environ | {"KVTEST_THOROUGH": "1", "KVTEST_NO_SKIPS": "1", "MAKEFLAGS": "", **variables}
    process = subprocess.Popen(["bash", "-ec", command], cwd=ROOT, env=settings, start_new_session=True)
    try:
        return "failed" if process.wait(limit_s) else ""
    except subprocess.TimeoutExpired:
        return "ran past the time limit"
    finally:
        for number in (signal.SIGINT, signal.SIGKILL):
            if process.poll() is None:
                os.killpg(process.pid, number)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(STOP_S)


def _git(*arguments: str) -> str:
    """Return the output, which is empty after an error."""
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True).stdout.strip()


def _tested_commit() -> str | None:
    """Return the last commit, unless this run tests less than all of it, or something else."""
    differences = sorted(name for name, value in os.environ.items() if value and NARROWING.fullmatch(name))
    if _git("status", "--porcelain", ":!.ci/nightly/results.json"):
        differences.append("uncommitted changes")
    if differences:
        print(f"A run with {', '.join(differences)} is not recorded.", file=sys.stderr)
        return None
    return _git("log", "-1", "--format=%H")[:8] or None


def _print_unproven(slices: Sequence[Slice], results: Results) -> None:
    from kvtest.released import RELEASES  # not at the top: other actions run without an environment

    if not (released := _git("log", "-1", "--format=%cI", RELEASES[-1])):
        print("Without the git history, it is unknown which slices have passed since the last release.")
        return
    since = datetime.fromisoformat(released)
    if names := [slice_.name for slice_ in slices if not results.has_passed(slice_, since)]:
        print(f"These slices of `make nightly` haven't passed since the release {RELEASES[-1]}:", *names)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m nightly", description=__doc__)
    parser.add_argument("action", choices=["run", "due", "list", "unproven", "matrix", "packages"])
    parser.add_argument("names", nargs="*", help="parts or slices; the default is all (PART=)")
    parser.add_argument("--seed", type=int, help="the default is that of the last run (SEED=)")
    parser.add_argument("--minutes", type=float, default=inf, help="the time for all slices (MINUTES=)")
    parser.add_argument("--release", action="store_true", help="only the parts that a release waits for")
    options = parser.parse_args()
    slices = select(read_parts(Path(__file__).with_name("parts.toml")), options.names)
    slices = [slice_ for slice_ in slices if slice_.part.gates_release or not options.release]
    results = Results(Path(__file__).with_name("results.json"))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup ignores it
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    # The commands of a background job would ignore it.
    signal.signal(signal.SIGINT, signal.default_int_handler)

    if options.action == "matrix":
        print(json.dumps(sorted({slice_.part.name for slice_ in slices})))
    elif options.action == "packages":
        print(*sorted({package for slice_ in slices for package in slice_.part.packages}))
    elif options.action == "list":
        for slice_ in slices:
            print(f"{slice_.name:22}{results.of(slice_) or 'no recorded run'}")
        seconds = sum(result.seconds for result in map(results.of, slices) if result)
        print(f"These runs took {seconds // 60} minutes.")
    elif options.action == "unproven":
        _print_unproven(slices, results)
    else:
        ordered = results.oldest_first(slices) if options.action == "due" else slices
        return 0 if Runner(results, _tested_commit()).run(ordered, options.seed, 60 * options.minutes) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
