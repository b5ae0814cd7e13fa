"""Runs slices, and records their results."""

import contextlib
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import CancelledError, ThreadPoolExecutor, as_completed
from datetime import UTC, datetime
from itertools import chain
from math import inf

from nightly.parts import ROOT, Part, Slice
from nightly.results import Result, Results

#: Parts multiply a seed by their number of runs, and the product must fit into 32 bits.
SEEDS = 100_000
#: How long an interrupted command may take to stop its members or its Kubernetes.
STOP_S = 120
LOGS = "build/nightly"


class Runner:
    """Runs slices, even after a failure. It records them while ``tested_commit`` names the same commit."""

    def __init__(
        self,
        results: Results,
        tested_commit: Callable[[], str],
        seed: int | None = None,
    ) -> None:
        self._results = results
        self._tested_commit = tested_commit
        self._commit = tested_commit()
        self._seed = seed
        #: For each step of a preparation that has run: whether it succeeded.
        self._prepared: dict[str, bool] = {}
        self._done: dict[str, Result] = {}
        self._is_stopping = False

    def run(self, *queues: Sequence[Slice], budget_s: float = inf) -> bool:
        """Run the queues side by side, each in its order. Return whether all slices that ran have passed.

        A queue always runs its first slice. It ends before one that took longer than the rest of the budget.
        Slices that must run alone follow when all queues have ended.
        """
        deadline_s = time.monotonic() + budget_s
        if side_by_side := len(queues) > 1:
            (ROOT / LOGS).mkdir(parents=True, exist_ok=True)
        with ThreadPoolExecutor() as pool:
            try:
                # A later build would slow the other queue, or replace a program that it uses.
                for slice_ in chain(*queues) if side_by_side else ():
                    self._prepare(slice_.part)
                last = [slice_ for slice_ in chain(*queues) if side_by_side and slice_.part.alone]
                shared = [[slice_ for slice_ in queue if slice_ not in last] for queue in queues]
                runs = [pool.submit(self._run_queue, queue, deadline_s, side_by_side) for queue in shared]
                for run in as_completed(runs):
                    run.result()
                self._run_queue(last, deadline_s, side_by_side)
            except CancelledError:
                print("Stopped. The slices that were running have no result.")
            finally:
                was_stopped, self._is_stopping = self._is_stopping, True
        for name, result in self._done.items():
            print(
                f"{result.seconds:5} s  make nightly PART={name} SEED={result.seed}:",
                result.outcome,
            )
        return not (was_stopped or any(result.failure for result in self._done.values()))

    def stop(self) -> None:
        """Make `run` end its commands and its lab, and return."""
        self._is_stopping = True

    def _run_queue(self, queue: Sequence[Slice], deadline_s: float, to_files: bool) -> None:
        """Consecutive slices on Kubernetes share one lab, which the first of them starts."""
        has_lab = False
        try:
            for index, slice_ in enumerate(queue):
                expected_s = last.seconds if (last := self._results.of(slice_)) else 60 * slice_.part.minutes
                if index and time.monotonic() + expected_s > deadline_s:
                    break
                if has_lab != slice_.part.is_on_kubernetes:
                    _stop_lab()  # this run's, or one that an earlier run has left
                    has_lab = not has_lab
                result = self._done[slice_.name] = self._run_slice(slice_, to_files)
                if has_lab and result.failure:
                    _stop_lab()  # a node may still be down
        finally:
            if has_lab:
                _stop_lab()

    def _prepare(self, part: Part) -> bool:
        for step in part.preparation:
            if step not in self._prepared:
                print(f"=== {part.name} needs: {step}", flush=True)
                self._prepared[step] = not self._shell(step, {}, inf)
            if not self._prepared[step]:
                return False
        return True

    def _run_slice(self, slice_: Slice, to_file: bool) -> Result:
        # A failure must not vanish by chance, so only its own seed can replace it.
        failed_seed = last.seed if (last := self._results.of(slice_)) and last.failure else None
        seed = next(each for each in (self._seed, failed_seed, random.randrange(SEEDS)) if each is not None)
        commit = self._commit if failed_seed in (None, seed) else ""
        redirection = f" &> {LOGS}/{slice_.part.name}-{slice_.number}.log" if to_file else ""
        is_prepared = self._prepare(slice_.part)
        begun_s = time.monotonic()
        if is_prepared:
            print(f"=== make nightly PART={slice_.name} SEED={seed}{redirection}", flush=True)
            command = f"exec{redirection}\n{slice_.part.command}"
            failure = self._shell(command, _variables(slice_, seed), 60 * slice_.part.minutes)
        else:
            failure = "could not be prepared"
        ended = datetime.now(UTC).isoformat(timespec="seconds")
        if self._commit and self._tested_commit() != self._commit:
            self._commit = ""  # for all later slices too: what was prepared may be outdated
        if not (self._commit or failure):
            commit = ""  # an edit cancels a pass, but must not hide a failure
        result = Result(commit, failure, round(time.monotonic() - begun_s), seed, ended)
        if result.commit:
            self._results.record(slice_, result)
        print(f"=== {slice_.name} {result.outcome}", flush=True)
        return result

    def _shell(self, command: str, variables: Mapping[str, str], limit_s: float) -> str:
        """Run a command. Return why it failed, or an empty string."""
        # Through MAKEFLAGS, the caller's SEED= would override that of the slice.
        settings = os.environ | {"KVTEST_THOROUGH": "1", "KVTEST_NO_SKIPS": "1", "MAKEFLAGS": "", **variables}
        deadline_s = time.monotonic() + limit_s
        process = subprocess.Popen(
            ["bash", "-ec", command], cwd=ROOT, env=settings, stdin=subprocess.DEVNULL, start_new_session=True
        )
        try:
            while not self._is_stopping:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    return "failed" if process.wait(0.1) else ""
                if time.monotonic() > deadline_s:
                    return "ran past the time limit"
            raise CancelledError
        finally:
            # Even a command that has ended may have left children, which would slow later slices.
            for number in (signal.SIGINT, signal.SIGKILL):
                with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                    os.killpg(process.pid, number)
                    process.wait(STOP_S)


def _stop_lab() -> None:
    if not (os.environ.get("E2E_KEEP") or os.environ.get("KUBECONFIG")):
        subprocess.run(["tests/tools/kube/kube", "down"], cwd=ROOT, start_new_session=True)


def _variables(slice_: Slice, seed: int) -> dict[str, str]:
    return {
        "E2E_FIREWALL": "1",
        "E2E_GROUPS": ",".join(slice_.part.groups),
        "E2E_KEEP": "1",
        # Beside a busy lab, a test can take three times as long.
        "PYTEST_TIMEOUT": "900",
        "SEED": str(seed * slice_.part.slices + slice_.number),
        "SLICE": str(slice_.number),
        "SLICES": str(slice_.part.slices),
        "TESTS": " ".join(slice_.part.files),
        "VENV_PYTHON": sys.executable,
    }
