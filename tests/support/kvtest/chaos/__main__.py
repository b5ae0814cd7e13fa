"""Runs real members under load and faults, and checks what their clients saw: ``make hunt NAME=chaos``."""

import argparse
import asyncio
import random
import signal
import subprocess
import sys
from pathlib import Path

from kvtest.chaos import disks, linear, report
from kvtest.chaos.clock import Clock
from kvtest.chaos.nemesis import FAULTS, READER_FAULTS
from kvtest.chaos.network import missing_tools, start_inside
from kvtest.chaos.run import Settings, run


def main() -> int:
    parser = argparse.ArgumentParser(prog="make hunt NAME=chaos", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0, help="duration of the faults (MINUTES=)")
    parser.add_argument("--members", type=int, choices=(3, 5), default=3, help="number of voters (MEMBERS=)")
    parser.add_argument("--readers", type=int, default=0, help="number of readers (READERS=)")
    parser.add_argument("--seed", type=int, default=None, help="seed of the faults and the load (SEED=)")
    parser.add_argument(
        "--faults", default="", help=f"kinds of faults, separated by commas: {', '.join(FAULTS)}"
    )
    parser.add_argument(
        "--output", type=Path, default=Path("build/chaos"), help="folder for histories, logs and reports"
    )
    parser.add_argument(
        "--former", type=Path, help="checkout of an earlier version, from which to upgrade (FORMER=)"
    )
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    unknown = [kind for kind in options.faults.split(",") if kind and kind not in FAULTS]
    if unknown:
        parser.error(f"no such fault: {', '.join(unknown)}")
    if options.readers < 0:
        parser.error("--readers must be 0 or more")
    if options.readers and options.former:
        parser.error("--readers and --former exclude each other: readers need all members upgraded")
    if not options.readers and (needing := READER_FAULTS.keys() & options.faults.split(",")):
        parser.error(f"these faults need --readers: {', '.join(sorted(needing))}")
    if options.inside:
        return _run_inside(options)
    missing = missing_tools(*disks.TOOLS)
    if missing:
        print(f"make hunt NAME=chaos can't find: {', '.join(missing)}", file=sys.stderr)
        return 2
    try:
        linear.build()
        Clock.build()
    except (FileNotFoundError, subprocess.CalledProcessError) as error:
        print(f"make hunt NAME=chaos needs Go for porcupine: {error}", file=sys.stderr)
        return 2
    seed = options.seed if options.seed is not None else random.randrange(1 << 32)
    directory = _fresh(options.output / f"seed-{seed}")
    return start_inside(
        [
            *("-m", "kvtest.chaos"),
            *("--minutes", str(options.minutes), "--members", str(options.members), "--seed", str(seed)),
            *("--readers", str(options.readers), "--faults", options.faults),
            *("--output", str(directory), "--inside"),
            *(("--former", str(options.former.resolve())) if options.former else ()),
        ]
    )


def _fresh(directory: Path) -> Path:
    """Create a folder of this name. If it exists, append a number."""
    number = 1
    chosen = directory
    while chosen.exists():
        number += 1
        chosen = directory.with_name(f"{directory.name}-{number}")
    chosen.mkdir(parents=True)
    return chosen.resolve()


def _run_inside(options: argparse.Namespace) -> int:
    """Run members and faults, in the namespaces that ``start_inside`` has created."""
    # The first process of a PID namespace receives only signals for which it has a handler.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = options.output
    kinds = tuple(kind for kind in options.faults.split(",") if kind) or tuple(FAULTS)
    settings = Settings(
        minutes=options.minutes,
        members=options.members,
        readers=options.readers,
        seed=options.seed,
        directory=directory,
        kinds=kinds,
        former=options.former,
    )
    print(f"chaos: {settings.title}; {directory}")
    try:
        outcome = asyncio.run(run(settings))
    except KeyboardInterrupt:
        print(f"chaos: interrupted; histories and logs are in {directory}")
        return 130
    text = report.table(outcome)
    (directory / "report.md").write_text(text)
    report.plot(outcome.history, directory / "timeline.svg")
    print(f"\n{text}\nHistories, logs and timeline.svg are in {directory}")
    return 1 if outcome.violations else 0


if __name__ == "__main__":
    sys.exit(main())
