"""The parts of parts.toml, and their slices."""

import re
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]

_PYTEST = "$VENV_PYTHON -m pytest -q --numprocesses ${JOBS:-3} --dist worksteal --slice $SLICE/$SLICES"
#: `make compiled` only warns if the compiler fails.
_COMPILE = "make compiled\n.venv/bin/kvnode --version | grep -x 'Compiled: yes'"
_E2E = 'set -- $TESTS; export E2E_TESTS=$1; shift; PYTHON=$VENV_PYTHON tests/system/e2e/run "$@" -m nightly'


@dataclass(frozen=True)
class Part:
    """One table of parts.toml. ``files`` are the test files that its patterns have matched."""

    name: str
    files: Sequence[str] = ()
    kind: str = "rotation"
    groups: Sequence[str] = ()
    run: str = ""
    slices: int = 1
    minutes: float = 20
    prepare: str = ""
    packages: Sequence[str] = ()
    compiled: bool = True
    containers: bool = False
    alone: bool = False
    deterministic: bool = False

    @property
    def is_on_kubernetes(self) -> bool:
        return any(file.startswith("tests/system/e2e/") for file in self.files)

    @property
    def uses_containers(self) -> bool:
        return self.containers or self.is_on_kubernetes

    @property
    def gates_release(self) -> bool:
        """Whether a release waits for the part. What the other hunts find depends on chance."""
        return self.deterministic or not re.search("make (hunt|bench) ", self.run)

    @property
    def command(self) -> str:
        if self.is_on_kubernetes:
            return f"{_E2E} --numprocesses {len(self.groups)} --dist loadgroup"
        return self.run or f"{_PYTEST} --hypothesis-seed $SEED -m nightly $TESTS"

    @property
    def preparation(self) -> list[str]:
        steps = [
            "tests/tools/kube/kube build" if self.files else "",
            "tests/tools/kube/kube build etcd37" if self.files and not self.is_on_kubernetes else "",
            "tests/tools/kube/kube build firewall" if self.is_on_kubernetes else "",
            _COMPILE if self.compiled else "",
            "tests/system/e2e/run images" if self.is_on_kubernetes else "",
            self.prepare,
        ]
        return [step for step in steps if step]


class Slice(NamedTuple):
    part: Part
    number: int

    @property
    def name(self) -> str:
        return f"{self.part.name}/{self.number}"

    @property
    def names(self) -> set[str]:
        """All that select it."""
        return {self.name, self.part.name, self.part.kind}


def read_parts(table: Path) -> list[Part]:
    left = {str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py")}
    parts = []
    for name, fields in tomllib.loads(table.read_text()).items():
        subjects = " ".join(fields.get("groups", ())).split()
        patterns = [*fields.pop("tests", ()), *(f"system/e2e/test_{subject}.py" for subject in subjects)]
        files = {file for pattern in patterns for file in left if fnmatch(file, f"tests/{pattern}")}
        left -= files
        parts.append(Part(name, sorted(files), **fields))
    return parts


def select(parts: Sequence[Part], names: Sequence[str] = ()) -> list[Slice]:
    """The slices with these names and those of the parts and classes with these names; without names, all."""
    slices = [Slice(part, number + 1) for part in parts for number in range(part.slices)]
    if unknown := set(names) - {name for slice_ in slices for name in slice_.names}:
        raise SystemExit(f"there is no part or slice {min(unknown)}: see `make nightly-list`")
    return [slice_ for slice_ in slices if not names or slice_.names & set(names)]


def queues(slices: Sequence[Slice]) -> list[list[Slice]]:
    """Divide slices into queues that can run side by side. Those with containers often wait."""
    with_containers = [slice_ for slice_ in slices if slice_.part.uses_containers]
    others = [slice_ for slice_ in slices if not slice_.part.uses_containers]
    return [queue for queue in (with_containers, others) if queue]
