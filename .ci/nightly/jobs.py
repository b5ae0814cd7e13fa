"""The steps of jobs.toml."""

import re
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from difflib import get_close_matches
from fnmatch import fnmatch
from pathlib import Path

TABLE = ".ci/nightly/jobs.toml"
SOAK = "soak"

#: `make compiled` only warns if the compiler fails.
_COMPILE = "make compiled\n.venv/bin/kvnode --version | grep -x 'Compiled: yes'"


@dataclass(frozen=True)
class Step:
    """jobs.toml explains the fields. ``files`` are the test files that the step's patterns have matched."""

    job: str
    title: str
    files: Sequence[str] = ()
    #: Whether some files are left out, because they have passed.
    is_partial: bool = False
    green: bool = False
    tests: Sequence[str] = ()
    groups: Sequence[str] = ()
    reruns: Sequence[str] = ()
    containing: str = ""
    run: str = ""
    soak: bool = False
    inputs: Sequence[str] = ()
    prepare: Sequence[str] = ()
    packages: Sequence[str] = ()
    compiled: bool = True
    alone: bool = False

    @property
    def name(self) -> str:
        return f"{self.job}/{self.title}"

    @property
    def patterns(self) -> list[str]:
        return [*self.tests, *(f"system/e2e/test_{name}.py" for name in " ".join(self.groups).split())]

    @property
    def is_on_kubernetes(self) -> bool:
        return any(file.startswith("tests/system/e2e/") for file in self.files)

    @property
    def uses_containers(self) -> bool:
        return bool(re.search("docker|images", " ".join([self.run, *self.preparation])))

    @property
    def command(self) -> str:
        if self.is_on_kubernetes and not self.run:
            subjects = {Path(file).stem.removeprefix("test_") for file in self.files}
            workers = sum(not subjects.isdisjoint(group.split()) for group in self.groups)
            return f"$PYTEST -n {workers} --dist loadgroup -m nightly"
        return self.run or "$PYTEST -n ${JOBS:-3} --dist worksteal -m nightly"

    @property
    def preparation(self) -> list[str]:
        commands = ["tests/tools/kube/kube build"] if self.files else []
        if self.files:
            commands += [f"tests/tools/kube/kube build {'firewall' if self.is_on_kubernetes else 'etcd37'}"]
        if self.compiled:
            commands += [_COMPILE]
        if self.is_on_kubernetes:
            commands += ["tests/system/e2e/run images"]
        return [*commands, *self.prepare]


def read_steps(root: Path) -> list[Step]:
    jobs, steps = tomllib.loads((root / TABLE).read_text()), []
    for job, table in jobs.items():
        shared = {key: value for key, value in table.items() if not isinstance(value, dict)}
        for title, own in table.items():
            if title not in shared:
                inputs = [*shared.get("inputs", ()), *own.get("inputs", ())]
                steps.append(Step(job, title, **shared | own | {"inputs": inputs}))
    cycle = jobs.get(SOAK, {}).get("inputs", ())
    steps += [replace(step, job=SOAK, green=False, inputs=cycle) for step in steps if step.soak]
    steps.sort(key=lambda step: list(jobs).index(step.job))

    files = sorted(str(path.relative_to(root)) for path in root.glob("tests/**/test_*.py"))
    claims = sorted(((each, step) for step in steps for each in step.patterns), key=lambda it: -len(it[0]))
    owners = {file: next((step for each, step in claims if _matches(file, each)), None) for file in files}

    def runs(step: Step, file: str) -> bool:
        is_rerun = any(_matches(file, pattern) for pattern in step.reruns)
        return owners[file] is step or bool(
            is_rerun and re.search(step.containing, (root / file).read_text(), re.M)
        )

    return [replace(step, files=[file for file in files if runs(step, file)]) for step in steps]


def select(steps: Sequence[Step], names: Sequence[str]) -> list[Step]:
    """The steps with these names, and those of these jobs or of `green` or `nightly`. Without names, all."""

    def names_of(step: Step) -> set[str]:
        return {step.name, step.job, "green" if step.green else "nightly"}

    known = sorted(set().union(*map(names_of, steps)))
    if unknown := min(set(names).difference(known), default=None):
        similar = [name for name in known if name.endswith(f"/{unknown}")] or get_close_matches(
            unknown, known
        )
        advice = f"did you mean {' or '.join(similar)}?" if similar else f"see {TABLE}"
        raise SystemExit(f"there is no job or step {unknown}: {advice}")
    return [step for step in steps if not names or names_of(step) & set(names)]


def _matches(file: str, pattern: str) -> bool:
    return fnmatch(file, f"tests/{pattern}")
