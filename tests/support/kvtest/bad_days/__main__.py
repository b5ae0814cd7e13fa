"""Plays random disasters on real members, archivers and standbys, and checks every success."""

import argparse
import itertools
import random
import re
import shutil
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from kvtest.bad_days.play import RELEASES, play
from kvtest.bad_days.stage import Outcome, Settings
from kvtest.bad_days.stories import NAMED, shrink, story_of
from kvtest.programs import program
from kvtest.released.checkouts import unpack

#: An old release refuses much that this version must do, so waiting for it is lost time.
_FORMER_PATIENCE_S = 20.0


class Hunt:
    def __init__(self, directory: Path, former: Path | None) -> None:
        self._directory = directory
        self._settings = Settings(released={name: unpack(RELEASES[name], directory) for name in RELEASES})
        if former:
            self._settings = replace(self._settings, former=former.resolve(), patience_s=_FORMER_PATIENCE_S)
        self.sources = ["kvcluster", *["etcd"] * bool(program("etcd")), *([] if former else RELEASES)]
        self.outcomes: list[tuple[str, Outcome]] = []

    def play(self, story: str, name: str) -> None:
        """Play a story, and keep its files unless it passes."""
        outcome = play(story, self._directory / name, self._settings)
        self.outcomes.append((story, outcome))
        lines = [f"BROKEN {rule}: {text}" for rule, text in dict(reversed(outcome.findings)).items()]
        if lines := lines or ([f"undecided: {outcome.undecided}"] if outcome.undecided else []):
            print("\n  ".join([str(self._directory / name), *lines, self._command(story)]), flush=True)
        else:
            shutil.rmtree(self._directory / name)

    def play_seeds(self, first: int, minutes: float, jobs: int, only: str) -> None:
        seeds, deadline_s = itertools.count(first), time.monotonic() + 60 * minutes

        def work() -> None:
            while time.monotonic() < deadline_s:
                seed = next(seeds)
                if re.search(only, story := story_of(seed, self.sources)):
                    self.play(story, f"seed-{seed}")

        with ThreadPoolExecutor(jobs) as pool:
            try:
                for worker in [pool.submit(work) for _ in range(jobs)]:
                    worker.result()
            finally:
                deadline_s = 0  # after Ctrl-C, no new story begins

    def shrink(self, story: str, rule: str, minutes: float) -> None:
        deadline_s, directory = time.monotonic() + 60 * minutes, self._directory / "shorter"

        def still_fails(shorter: str) -> bool:
            shutil.rmtree(directory, ignore_errors=True)
            return time.monotonic() < deadline_s and rule in dict(
                play(shorter, directory, self._settings).findings
            )

        print(f"The shortest story found for {rule}:\n  {self._command(shrink(story, still_fails))}")

    def report(self, minutes: float) -> bool:
        """Print a summary, and return whether the hunt has passed."""
        outcomes = [outcome for _, outcome in self.outcomes]
        broken = Counter(rule for each in outcomes for rule in dict(each.findings))
        for rule, count in sorted(sum((each.checks for each in outcomes), Counter()).items()):
            print(
                f"{rule:<26}{count:>7} checks"
                + (f", broken in {broken[rule]} stories" if broken[rule] else "")
            )
        total, undecided = len(outcomes), sum(bool(each.undecided) for each in outcomes)
        print(f"{total} stories in {minutes:.1f} min, {total / minutes:.1f} a minute; {undecided} undecided")
        return not broken and 2 * undecided < total

    def _command(self, story: str) -> str:
        former = self._settings.former
        return f"make hunt NAME=bad-days STORY='{story}'" + (f" FORMER={former}" if former else "")


def main() -> int:
    parser = argparse.ArgumentParser(prog="make hunt NAME=bad-days", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0, help="begin stories for this long (MINUTES=)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="of the first (SEED=)")
    parser.add_argument("--former", type=Path, help="hunt in this checkout of 0.2.0 or later (FORMER=)")
    parser.add_argument("--story", action="append", help="play this instead of random stories (STORY=)")
    parser.add_argument("--only", default="", help="skip the stories that don't match this pattern")
    parser.add_argument("--jobs", type=int, default=4, help="stories at a time")
    parser.add_argument("--shrink-minutes", type=float, default=3.0, help="time for shortening a failure")
    parser.add_argument("--output", type=Path, default=Path("build/bad-days"), help="for failures' files")
    options = parser.parse_args()
    if options.former and not (options.former / "node/kvnode").is_dir():
        parser.error(f"{options.former} is not a checkout of kvcluster")
    options.output.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="run-", dir=options.output)).resolve()
    hunt, begun_s = Hunt(directory, options.former), time.monotonic()
    for number, story in enumerate(options.story or ()):
        hunt.play(NAMED.get(story, story), f"story-{number}")
        sizes = hunt.outcomes[-1][1].sizes
        for name in sizes[0] if sizes else ():
            print(f"{name:<26}", *(f"{each.get(name, ''):>6}" for each in sizes))
    if not options.story:
        print(f"Seeds from {options.seed}; sources: {', '.join(hunt.sources)}", flush=True)
        hunt.play_seeds(options.seed, options.minutes, options.jobs, options.only)
    has_passed = hunt.report((time.monotonic() - begun_s) / 60)
    failures = [(story, each.findings[-1].rule) for story, each in hunt.outcomes if each.findings]
    if failures and options.shrink_minutes:
        hunt.shrink(*failures[0], options.shrink_minutes)
    return int(not has_passed)


if __name__ == "__main__":
    sys.exit(main())
