"""The last result of each slice, in results.json."""

import fcntl
import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from nightly.parts import Slice


class Result(NamedTuple):
    #: Empty if the run says nothing about a commit, or passed over a failed seed. It isn't recorded then.
    commit: str
    #: Why the slice failed; empty if it passed.
    failure: str
    seconds: int
    seed: int
    #: When it ended, in ISO 8601 and UTC.
    time: str

    @property
    def outcome(self) -> str:
        return (self.failure or "passed") + ("" if self.commit else " (not recorded)")

    def __str__(self) -> str:
        return f"{self.outcome} on {self.time[:10]} at {self.commit}, in {self.seconds} s"


class Results:
    """Reads the file at each use, because another queue or run may write to it."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def of(self, slice_: Slice) -> Result | None:
        with self._locked():
            fields = json.loads(self._path.read_text()).get(slice_.name)
        return Result(**fields) if fields else None

    def record(self, slice_: Slice, result: Result) -> None:
        with self._locked():
            results = json.loads(self._path.read_text()) | {slice_.name: result._asdict()}
            self._path.write_text(json.dumps(results, indent=2, sort_keys=True) + "\n")

    def seconds(self, slices: Sequence[Slice]) -> int:
        return sum(result.seconds for result in map(self.of, slices) if result)

    def oldest_first(self, slices: Sequence[Slice]) -> list[Slice]:
        """Slices that have never run come before all others."""
        return sorted(slices, key=lambda slice_: result.time if (result := self.of(slice_)) else "")

    def has_passed(self, slice_: Slice, commits: Iterable[str]) -> bool:
        result = self.of(slice_)
        return (
            result is not None
            and not result.failure
            and any(each.startswith(result.commit) for each in commits)
        )

    @contextmanager
    def _locked(self) -> Iterator[None]:
        with self._path.open() as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield
