"""Runs steps, and records what passes."""

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import CancelledError, ThreadPoolExecutor, as_completed
from pathlib import Path

from nightly.jobs import Step
from nightly.results import Results

#: Single tests have their own limits. This one ends a command that hangs.
HANG_S = 90 * 60
#: How long an interrupted command may take to stop its members or its Kubernetes.
STOP_S = 120
LOGS = "build/nightly"
#: pytest's status if the files have no test with the wanted marker.
_NO_TESTS = 5


class Runner:
    """Runs all steps, even after a failure."""

    def __init__(self, root: Path, results: Results, *, is_recorded: bool = True) -> None:
        self._root, self._results, self._is_recorded = root, results, is_recorded
        #: For each command of a preparation that has run: whether it succeeded.
        self._prepared: dict[str, bool] = {}
        self._summary: list[str] = []
        self._has_failed = self._is_stopping = False

    def run(self, steps: Sequence[Step]) -> bool:
        """Return whether all have passed. Steps with containers often wait, so they run beside the others."""
        shared = [step for step in steps if not step.alone]
        queues = [[step for step in shared if step.uses_containers is each] for each in (True, False)]
        queues[0].sort(key=lambda step: not step.is_on_kubernetes)
        to_files = all(queues)
        (self._root / LOGS).mkdir(parents=True, exist_ok=True)
        with ThreadPoolExecutor() as pool:
            try:
                # A later build would slow the other queue, or replace a program that it uses.
                for step in steps:
                    self._prepare(step)
                seeds = {step.name: os.environ.get("SEED") or str(self._results.seed(step)) for step in steps}
                for run in as_completed([pool.submit(self._run_queue, q, seeds, to_files) for q in queues]):
                    run.result()
                self._run_queue([step for step in steps if step.alone], seeds, to_files)
            except CancelledError:
                self._has_failed = True
                print("Stopped. The same command goes on from here.")
            finally:
                self.stop()
        print(*self._summary, sep="\n")
        return not self._has_failed

    def stop(self) -> None:
        """Make `run` end its commands and its lab, and return."""
        self._is_stopping = True

    def _run_queue(self, queue: Sequence[Step], seeds: Mapping[str, str], to_files: bool) -> None:
        """The steps on Kubernetes share one lab, which the first of them starts."""
        has_lab = False
        try:
            for step in queue:
                if has_lab != step.is_on_kubernetes:
                    self._stop_lab()  # this run's, or one that an earlier run has left
                    has_lab = not has_lab
                begun_s, seed = time.monotonic(), seeds[step.name]
                failure = self._run_step(step, seed, to_files)
                outcome = f"{step.name} with seed {seed}: {failure or 'passed'}"
                self._summary.append(f"{time.monotonic() - begun_s:5.0f} s  {outcome}")
                print(f"=== {self._summary[-1]}", flush=True)
                if failure:
                    self._has_failed = True
                    if has_lab:
                        self._stop_lab()  # a node may still be down
        finally:
            if has_lab:
                self._stop_lab()

    def _prepare(self, step: Step) -> bool:
        for command in step.preparation:
            if command not in self._prepared:
                print(f"=== {step.name} needs: {command}", flush=True)
                self._prepared[command] = self._shell(command, {}) == 0
            if not self._prepared[command]:
                return False
        return True

    def _run_step(self, step: Step, seed: str, to_file: bool) -> str:
        """Return why it failed, or an empty string."""
        if not self._prepare(step):
            return "could not be prepared"
        stem = f"{LOGS}/{step.job}-{step.title}"
        redirection = f" &> {stem}.log" if to_file else ""
        print(f"=== make nightly NAME={step.name}{redirection}", flush=True)
        (passed := self._root / f"{stem}.passed").write_text("")
        if self._is_recorded:
            self._results.forget(step)
        is_passed = False
        try:
            status = self._shell(f"exec{redirection}\n{step.command}", _variables(step, seed, stem))
            is_passed = status == 0 or (status == _NO_TESTS and step.is_partial)
        finally:
            if self._is_recorded:
                self._results.record(step, (step.files or [""]) if is_passed else passed.read_text().split())
        return "" if is_passed else "hung" if status is None else "failed"

    def _shell(self, command: str, variables: Mapping[str, str]) -> int | None:
        """Return a command's status, or None if it hangs."""
        if self._is_stopping:
            raise CancelledError
        # Through MAKEFLAGS, the caller's settings would override those of the step.
        settings = {"KVTEST_THOROUGH": "1", "KVTEST_NO_SKIPS": "1", "MAKEFLAGS": "", "PY": sys.executable}
        deadline_s = time.monotonic() + HANG_S
        process = subprocess.Popen(
            ["bash", "-ec", command],
            cwd=self._root,
            env={**os.environ, **settings, **variables},
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )
        try:
            while not self._is_stopping:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    return process.wait(0.1)
                if time.monotonic() > deadline_s:
                    return None
            raise CancelledError
        finally:
            # Even a command that has ended may have left children, which would slow later steps.
            for number in (signal.SIGINT, signal.SIGKILL):
                with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                    os.killpg(process.pid, number)
                    process.wait(STOP_S)

    def _stop_lab(self) -> None:
        if not (os.environ.get("E2E_KEEP") or os.environ.get("KUBECONFIG")):
            subprocess.run([self._root / "tests/tools/kube/kube", "down"], start_new_session=True)


def _variables(step: Step, seed: str, stem: str) -> dict[str, str]:
    # Beside a busy lab, a test can take three times as long.
    variables = {"SEED": seed, "PYTEST_TIMEOUT": "900", "E2E_FIREWALL": "1", "E2E_KEEP": "1"}
    pytest = [sys.executable, "-m", "pytest", *step.files]
    if step.is_on_kubernetes:
        variables |= {"E2E_TESTS": step.files[0], "E2E_GROUPS": ",".join(step.groups)}
        pytest = ["env", f"PYTHON={sys.executable}", "tests/system/e2e/run", *step.files[1:]]
    options = [f"--hypothesis-seed={seed}", f"--passed-files={stem}.passed"]
    return variables | {"PYTEST": " ".join(pytest + options)}
