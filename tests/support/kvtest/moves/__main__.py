"""Moves from etcd under the chaos test's load, without and with kills, and lets a standby take over."""

import argparse
import asyncio
import random
import shutil
import sys
import tempfile
from pathlib import Path

from kvtest.chaos import linear
from kvtest.chaos.run import Outcome, Settings
from kvtest.moves.move import judge_smoothness, move
from kvtest.moves.stage import staged
from kvtest.moves.standby import take_over
from kvtest.programs import program

RUNS = ("smooth", "kills", "standby")


async def run(name: str, settings: Settings, etcd: str) -> Outcome:
    if name == "standby":
        async with staged(settings, None, "--no-pass-on", has_porcupine=True) as stage:
            await take_over(stage)
    else:
        async with staged(settings, etcd, has_porcupine=True) as stage:
            await move(stage, kills=name == "kills")
            if name == "smooth":
                judge_smoothness(stage)
    return stage.outcome


def main() -> int:
    parser = argparse.ArgumentParser(prog="make hunt NAME=moves", description=__doc__)
    parser.add_argument("--minutes", type=float, default=2.0, help="duration of each run (MINUTES=)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="(SEED=)")
    parser.add_argument("--only", choices=RUNS, help="one run instead of all (ONLY=)")
    parser.add_argument("--output", type=Path, default=Path("build/moves"), help="for histories and logs")
    options = parser.parse_args()
    if (etcd := program("etcd")) is None:
        parser.error("no etcd: `tests/tools/kube/kube build etcd` makes one, or name one in KVTEST_ETCD")
    linear.build()
    options.output.mkdir(parents=True, exist_ok=True)
    has_failed = False
    for name in [options.only] if options.only else RUNS:
        directory = Path(tempfile.mkdtemp(prefix=f"{name}-{options.seed}-", dir=options.output)).resolve()
        print(f"\n{name}: {options.minutes:g} minutes, seed {options.seed}; {directory}", flush=True)
        settings = Settings(minutes=options.minutes, members=3, seed=options.seed, directory=directory)
        outcome = asyncio.run(run(name, settings, etcd))
        print(*(f"  {what}: {count:,}" for what, count in outcome.counts.items()), sep="\n")
        print("  passed: " + "; ".join(check for check, problems in outcome.problems.items() if not problems))
        for violation in outcome.violations:
            has_failed = True
            print(f"  VIOLATION {violation}")
        for data in [] if outcome.violations else directory.glob("*/*.data"):
            shutil.rmtree(data)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
