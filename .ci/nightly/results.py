"""What has passed on this machine: an empty file for each pass, named by the hash of its inputs."""

import random
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from nightly.inputs import Checkout
from nightly.jobs import SOAK, Step

#: Steps multiply a seed by their number of runs, and the product must fit into 32 bits.
_SEEDS = 100_000


class Results:
    """The results for the checkout as it was when this object was made."""

    def __init__(self, folder: Path, root: Path) -> None:
        self._folder, self._root, self._checkout = folder, root, Checkout(root)
        self._soak_seed = folder / "soak-seed"

    def due(self, steps: Sequence[Step]) -> list[Step]:
        """The steps that haven't passed, each with only the files that haven't."""
        due = []
        for step in steps:
            left = [file for file in step.files or [""] if not self._path(step, file).exists()]
            if left:
                is_partial = len(left) < len(step.files)
                due.append(replace(step, files=left, is_partial=True) if is_partial else step)
        return due

    def record(self, step: Step, files: Iterable[str]) -> None:
        """Record that these files have passed. "" stands for a command."""
        self._folder.mkdir(parents=True, exist_ok=True)
        now = Checkout(self._root, since=self._checkout)
        for file in files:
            if now.key(step, file) == self._checkout.key(step, file):  # or else, which version has run?
                self._path(step, file).touch()

    def forget(self, step: Step) -> None:
        for file in step.files or [""]:
            self._path(step, file).unlink(missing_ok=True)

    def seed(self, step: Step) -> int:
        """The soak keeps its seed until all its steps have passed, so a luckier one can't hide a failure."""
        if step.job != SOAK:
            return 1
        if not self._soak_seed.exists():
            self._folder.mkdir(parents=True, exist_ok=True)
            self._soak_seed.write_text(str(random.randrange(2, _SEEDS)))
        return int(self._soak_seed.read_text())

    def end_soak_if_passed(self, steps: Sequence[Step]) -> None:
        if not self.due([step for step in steps if step.job == SOAK]):
            self._soak_seed.unlink(missing_ok=True)

    def _path(self, step: Step, file: str) -> Path:
        return self._folder / self._checkout.key(step, file)
