"""Runs the steps of jobs.toml that are due, or lists them."""

import argparse
import os
import re
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from nightly.jobs import Step, read_steps, select
from nightly.results import Results
from nightly.runner import Runner

ROOT = Path(__file__).resolve().parents[2]
#: With one of these variables, a step runs other tests, or tests something other than this checkout.
NARROWING = re.compile(
    r"FORMER|HELM_VERSION|KUBECONFIG|KUBE_VERSION|KVNODE_PURE|MEMBERS|MYPYC_OPT_LEVEL|ONLY|PLANT"
    r"|PYTEST_ADDOPTS|PYTHONOPTIMIZE|RATE|REPLAY|ROUNDS|SEED|STORY|SUBJECT|YEARS|(E2E|KVOPERATOR|RAFT)_.*"
    r"|KVTEST_(?!CHROMIUM|NO_SKIPS|THOROUGH).*"
)


def _print_due(all_steps: Sequence[Step], steps: Sequence[Step], due: Sequence[Step]) -> None:
    def describe(step: Step) -> str:
        return f"{step.title} (files: {len(step.files)})" if step.is_partial else step.title

    for job, is_green in {step.job: step.green for step in steps}.items():
        left = ", ".join(describe(step) for step in due if step.job == job)
        chosen = [step.title for step in steps if step.job == job]
        is_whole = len(chosen) == sum(step.job == job for step in all_steps)
        state = f"due: {left}" if left else "passed" if is_whole else f"passed: {', '.join(chosen)}"
        print(f"make {'green' if is_green else 'nightly':9}{job:12}{state}")


def _read_results() -> Results:
    return Results(Path(os.environ.get("KUBE_DIR") or "/var/tmp/kube", "results"), ROOT)


def _run(names: Sequence[str], results: Results, *, again: bool) -> bool:
    steps = select(read_steps(ROOT), names)
    narrowing = sorted(name for name, value in os.environ.items() if value and NARROWING.fullmatch(name))
    notice = f"A run with {', '.join(narrowing)} is not recorded."
    if narrowing:
        print(notice, flush=True)
    elif not again and not (steps := results.due(steps)):
        print("All of these steps have passed. AGAIN=1 runs them anyway.")
        return True
    runner = Runner(ROOT, results, is_recorded=not narrowing)

    def stop(*_: object) -> None:
        runner.stop()
        with suppress(OSError):  # after SIGHUP, the terminal is gone
            os.write(sys.stderr.fileno(), b"Stopping. With a lab, this takes some minutes.\n")

    signal.signal(signal.SIGINT, stop)
    signal.signal(signal.SIGTERM, stop)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup ignores it
        signal.signal(signal.SIGHUP, stop)
    if not runner.run(steps):
        return False
    if narrowing:
        print(notice)
    elif edited := _read_results().due(select(read_steps(ROOT), names)):
        print("Edited during the run, and so still due:", *(step.name for step in edited))
        return False
    return True


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m nightly", description=__doc__)
    parser.add_argument("action", choices=["run", "due", "packages"])
    parser.add_argument("names", nargs="*", help="jobs, steps, green or nightly; the default is all (NAME=)")
    parser.add_argument("--again", action="store_true", help="also run what has passed (AGAIN=1)")
    options = parser.parse_args()
    all_steps = read_steps(ROOT)
    steps = select(all_steps, options.names)
    if options.action == "packages":
        print(*sorted({package for step in steps for package in step.packages}))
        return 0
    results = _read_results()
    if options.action == "due":
        _print_due(all_steps, steps, due := results.due(steps))
        return int(bool(due))
    is_passed = _run(options.names, results, again=options.again)
    results.end_soak_if_passed(all_steps)
    return int(not is_passed)


if __name__ == "__main__":
    sys.exit(main())
