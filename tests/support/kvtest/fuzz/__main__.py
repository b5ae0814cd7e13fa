"""Fuzzes every reader of untrusted bytes, one after another: ``make hunt NAME=fuzz``."""

import argparse
import os
import random
import sys
from pathlib import Path

from kvtest.fuzz.engine import fuzz, instrumented


def main() -> int:
    parser = argparse.ArgumentParser(prog="make hunt NAME=fuzz", description=__doc__)
    parser.add_argument(
        "--minutes",
        type=float,
        default=0.0,
        help="duration for all targets together; 0 means a fixed number of inputs for each (MINUTES=)",
    )
    parser.add_argument("--only", default="", help="names of targets, separated by commas (ONLY=)")
    parser.add_argument(
        "--seed", type=int, default=random.randrange(1, 2**32), help="seed of the mutations (SEED=)"
    )
    parser.add_argument(
        "--kept", type=Path, help="folder that keeps inputs with new coverage for the next run"
    )
    options = parser.parse_args()
    os.environ["KVNODE_PURE"] = "1"  # coverage is measured only in Python code
    with instrumented(is_timed=options.minutes > 0):
        from kvtest.fuzz.targets import TARGETS
    names = options.only.split(",") if options.only else list(TARGETS)
    if unknown := set(names) - set(TARGETS):
        parser.error(f"unknown target: {', '.join(unknown)}; choose from {', '.join(TARGETS)}")
    broken = []
    for name in names:
        # Each target needs its own process, because a run ends it. Fork after the slow imports.
        child = os.fork()
        if not child:
            kept = options.kept / name if options.kept else None
            seconds = round(60 * options.minutes / len(names))
            fuzz(TARGETS[name], seed=options.seed, seconds=seconds, kept=kept)
            sys.stdout.flush()
            os._exit(0)
        _, status = os.waitpid(child, 0)
        if status:
            broken.append(name)
    print(f"broke a rule: {', '.join(broken)}" if broken else "no rule was broken")
    return bool(broken)


if __name__ == "__main__":
    sys.exit(main())
