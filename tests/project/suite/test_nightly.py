"""`make nightly` leaves no test out, and draws only slices that have passed."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from kvtest.documents import ROOT, called_targets, make_targets
from nightly.__main__ import Runner
from nightly.parts import Part, read_parts, select

PARTS = read_parts(ROOT / ".ci/nightly/parts.toml")


@pytest.fixture
def record(tmp_path: Path) -> Path:
    (tmp_path / "passed.json").write_text("{}")
    return tmp_path / "passed.json"


def part(name: str, run: str, **fields: object) -> Part:
    return Part(name, run=run, compiled=False, **fields)


def test_every_test_file_is_in_one_part_that_can_run_it(pytestconfig: pytest.Config) -> None:
    files = [
        path for pattern in pytestconfig.getini("python_files") for path in ROOT.glob(f"tests/**/{pattern}")
    ]
    assert sorted(ROOT / file for each in PARTS for file in each.files) == sorted(files)
    for each in PARTS:
        assert each.files or each.run, f"{each.name} has no tests"
        assert all(("/e2e/" in file) == each.is_on_kubernetes for file in each.files)
        is_filtered = re.search(r"pytest.* -(k|m(?! nightly )) ", each.command)
        assert not (each.files and is_filtered), "that would leave out tests that CI doesn't run"
        assert not each.drawn or not (each.prepare or each.packages or each.is_on_kubernetes)
        assert each.slices == 1 or not each.files or "--slice" in each.command


def test_the_parts_call_every_hunt_and_only_targets_that_exist() -> None:
    called = called_targets(" ".join(f"{each.run} {each.preparation}" for each in PARTS))
    assert called <= make_targets()
    hunts = {name for name in make_targets() if name.startswith("hunt-")}
    assert called >= hunts - {"hunt-mutants"} | {"compat", "apps"}  # the part `mutants` runs them as tests


def test_a_release_waits_for_no_hunt_that_depends_on_chance() -> None:
    awaited = {each.name for each in PARTS if each.gates_release}
    assert awaited >= {"sim", "mutants", "kube-upgrade", "release"}
    assert awaited.isdisjoint({"chaos", "fuzz", "careless"})


def test_a_slice_without_a_recorded_pass_has_the_same_seed_at_every_commit(
    record: Path, tmp_path: Path
) -> None:
    slices = select([part("hunt", f"echo $SEED >> {tmp_path}/seeds")])
    assert all(Runner(record, commit).run(slices) for commit in "ab")
    first, second = (tmp_path / "seeds").read_text().split()
    assert first == second


def test_the_recorded_slices_exist() -> None:
    recorded = json.loads((ROOT / ".ci/nightly/passed.json").read_text())
    assert set(recorded) <= {each.name for each in select(PARTS)}


def test_only_passes_are_recorded_and_drawn(record: Path) -> None:
    slices = select(
        [
            part("unprepared", "true", prepare="false"),
            part("some", "[ $SLICE != 2 ]", slices=3, drawn=True),
            part("timed", "true"),
        ]
    )
    assert Runner(record, "a").run(slices[-1:])
    assert not Runner(record, "a").passed
    assert not Runner(record, "a").draw(slices)
    assert not Runner(record, "a").run(slices, records=True)
    assert set(Runner(record, "a").passed) == {"some/1", "some/3", "timed/1"}
    assert {each.name for each in Runner(record, "a").draw(slices)} == {"some/1", "some/3"}


def test_a_commit_draws_as_many_slices_as_fit(record: Path) -> None:
    seconds = {"hunt/1": 100, "hunt/2": 200, "hunt/3": 300, "hunt/4": 400}
    record.write_text(json.dumps({name: {"seconds": each} for name, each in seconds.items()}))
    slices = select([part("hunt", "true", slices=4, drawn=True)])

    def draws():
        return [
            tuple(sorted(each.number for each in Runner(record, f"{n:x}").draw(slices))) for n in range(20)
        ]

    assert set(draws()) == {(1, 2), (3,)}
    assert draws() == draws()


def test_a_slice_repeats_the_seed_of_its_pass(record: Path, tmp_path: Path) -> None:
    parts = [part("hunt", f"echo $SEED >> {tmp_path}/seeds", slices=2)]
    assert Runner(record, "a").run(select(parts, ["hunt"]), seed=7, records=True)
    assert Runner(record, "b").run(select(parts, ["hunt/2"]))
    assert Runner(record, "b").run(select(parts, ["hunt/2"]), seed=0)
    first, second, repeated, given = (tmp_path / "seeds").read_text().split()
    assert first != second == repeated != given


@pytest.mark.parametrize("name", ["ONLY", "FORMER", "RAFT_SEEDS"])
def test_a_narrowed_run_is_not_recorded(name: str) -> None:
    command = [sys.executable, "-m", "nightly", "run", "setups", "--record"]
    done = subprocess.run(command, cwd=ROOT / ".ci", env={name: "1"}, capture_output=True, text=True)
    assert done.returncode == 2
    assert f"a run with {name} can't be recorded" in done.stderr


@pytest.mark.outside
def test_a_run_of_uncommitted_code_is_not_recorded(tmp_path: Path) -> None:
    shutil.copytree(ROOT / ".ci/nightly", tmp_path / ".ci/nightly")
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    command = [sys.executable, "-m", "nightly", "run", "--record"]
    done = subprocess.run(command, cwd=tmp_path / ".ci", env={}, capture_output=True, text=True)
    assert "a run with uncommitted changes can't be recorded" in done.stderr


def test_a_part_that_takes_too_long_fails(record: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert not Runner(record, "a", limit_s=0.1).run(select([part("endless", "exec sleep 1000")]))
    assert "ran past the time limit" in capsys.readouterr().out


@pytest.mark.parametrize("name", ["nothing", "sim/0", "sim/99"])
def test_an_unknown_name_is_refused(name: str) -> None:
    with pytest.raises(SystemExit, match=f"no part or slice {name}"):
        select(PARTS, [name])


def test_ci_stops_a_stage_at_its_first_failure_and_runs_the_next(tmp_path: Path) -> None:
    (tmp_path / "make").write_text('#!/bin/sh\necho "made $1"\n[ "$1" != compiled ]\n')
    (tmp_path / "make").chmod(0o755)

    def run(*stages: str) -> tuple[int, list[str]]:
        command = [ROOT / ".ci/run", *stages]
        done = subprocess.run(
            command, env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, capture_output=True, text=True
        )
        return done.returncode, re.findall(r"made (.*)", done.stdout)

    assert run("e2e") == (0, ["e2e"])
    assert run("chaos", "e2e") == (1, ["compiled", "e2e"])
    assert run("e2e", "misspelled") == (1, [])
