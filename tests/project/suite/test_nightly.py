"""`make nightly` leaves no test out, and records what has run."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from kvtest.documents import ROOT, called_targets, make_targets
from kvtest.released import RELEASES
from nightly.parts import Part, queues, read_parts, select
from nightly.results import Result, Results
from nightly.runner import Runner

PARTS = read_parts(ROOT / ".ci/nightly/parts.toml")


@pytest.fixture
def record(tmp_path: Path) -> Results:
    (tmp_path / "results.json").write_text("{}")
    return Results(tmp_path / "results.json")


def part(name: str, run: str, **fields: object) -> Part:
    return Part(name, run=run, compiled=False, **fields)


def copy_runner(root, parts):
    folder = shutil.copytree(ROOT / ".ci/nightly", root / ".ci/nightly")
    (folder / "parts.toml").write_text(parts)
    (folder / "results.json").write_text("{}")
    return folder


def test_every_test_file_is_in_one_part_that_can_run_it(pytestconfig: pytest.Config) -> None:
    files = [
        path for pattern in pytestconfig.getini("python_files") for path in ROOT.glob(f"tests/**/{pattern}")
    ]
    assert sorted(ROOT / file for each in PARTS for file in each.files) == sorted(files)
    for each in PARTS:
        assert each.files or each.run, f"{each.name} has no tests"
        assert all(("/e2e/" in file) == each.is_on_kubernetes for file in each.files)
        assert not each.groups or len(" ".join(each.groups).split()) == len(each.files)
        is_filtered = re.search(r"pytest.* -(k|m(?! nightly )) ", each.command)
        assert not (each.files and is_filtered), "that would leave out tests that CI doesn't run"
        assert not each.deterministic or not (each.prepare or each.packages or each.is_on_kubernetes)
        assert each.slices == 1 or not each.files or "--slice" in each.command
        assert each.uses_containers or not re.search("docker|images", each.run + each.prepare)


def test_the_parts_call_every_hunt_and_only_targets_that_exist() -> None:
    called = called_targets("\n".join(step for each in PARTS for step in (each.run, *each.preparation)))
    assert called <= make_targets()
    hunts = {name for name in make_targets() if name.startswith("hunt-")}
    assert called >= hunts - {"hunt-mutants"} | {"compat", "apps"}  # the part `mutants` runs them as tests


def test_a_release_waits_for_no_hunt_that_depends_on_chance() -> None:
    awaited = {each.name for each in PARTS if each.gates_release}
    assert awaited >= {"sim", "mutants", "kube-upgrade", "release"}
    assert awaited.isdisjoint({"chaos", "fuzz", "careless", "comparison"})


def test_the_recorded_slices_exist() -> None:
    recorded = json.loads((ROOT / ".ci/nightly/results.json").read_text())
    assert set(recorded) <= {each.name for each in select(PARTS)}


def test_failures_are_recorded_too_and_replace_a_pass(record):
    assert Runner(record, lambda: "a").run(select([part("some", "true", slices=3)]))
    slices = select([part("unprepared", "true", prepare="false"), part("some", "[ $SLICE != 2 ]", slices=3)])
    assert not Runner(record, lambda: "b").run(slices)
    assert [record.of(each).failure for each in slices] == ["could not be prepared", "", "failed", ""]
    assert [record.has_passed(each, ["a", "b"]) for each in slices] == [False, True, False, True]
    assert not record.has_passed(slices[1], ["a", "c"])


def test_the_oldest_slices_run_until_the_next_does_not_fit(record, tmp_path):
    slices = select([part("hunt", f"echo $SLICE >> {tmp_path}/order", slices=4)])
    for each, year, seconds in zip(slices, (2003, 2002, 2001), (1, 5000, 1), strict=False):
        record.record(each, Result("a", "", seconds, 0, f"{year}-01-01T00:00:00+00:00"))
    for budget_s, order in (3600, "4 3"), (0, "4 3 2"):
        assert Runner(record, lambda: "b").run(record.oldest_first(slices), budget_s=budget_s)
        assert (tmp_path / "order").read_text().split() == order.split()


def test_each_run_draws_a_new_seed_and_records_it(record, tmp_path):
    [hunt], recorded = select([part("hunt", f"echo $((SEED - SLICE)) >> {tmp_path}/seeds")]), []
    for _ in range(4):
        assert Runner(record, lambda: "a").run([hunt])
        recorded.append(str(record.of(hunt).seed))
    assert (tmp_path / "seeds").read_text().split() == recorded
    assert len(set(recorded)) > 1


def test_a_failed_seed_is_repeated_until_it_passes(record, tmp_path):
    [hunt] = select([part("hunt", f"[ $((SEED - SLICE)) != 7 -o -e {tmp_path}/mended ]")])
    assert not Runner(record, lambda: "a", seed=7).run([hunt])
    assert Runner(record, lambda: "a", seed=8).run([hunt])
    assert not Runner(record, lambda: "a").run([hunt])
    (tmp_path / "mended").touch()
    assert Runner(record, lambda: "b").run([hunt])
    assert (record.of(hunt).seed, record.has_passed(hunt, ["b"])) == (7, True)


def test_each_part_has_one_of_three_classes():
    assert select(PARTS, ["green", "inputs", "rotation"]) == select(PARTS)
    green = {each.part.name for each in select(PARTS, ["green"])}
    assert green >= {"sim", "comparison", "access", "kube-upgrade"}
    assert green.isdisjoint({"aging", "windows"})


@pytest.mark.outside
def test_only_a_whole_run_of_a_commit_counts_for_a_release(tmp_path):
    folder = copy_runner(tmp_path, '[quick]\nrun = "$MEANWHILE"\ncompiled = false\nslices = 2')

    def run(command, **variables):
        done = subprocess.run(
            command, shell=True, cwd=folder.parent, env=variables, capture_output=True, text=True
        )
        assert done.returncode == 0, done
        return done.stdout + done.stderr

    nightly = f"{sys.executable} -B -m nightly"
    run("git init .. && git add .")
    assert "with uncommitted changes is not recorded" in run(f"{nightly} run")
    assert "Without the git history" in run(f"{nightly} unproven")
    commit = "git -c user.name=test -c user.email=test@localhost commit --all -m text"
    run(f"{commit} && git tag {RELEASES[-1]} && {nightly} run && {commit}")
    run(f"echo >> nightly/parts.toml && {commit}")
    for name in "ONLY", "FORMER", "RAFT_SEEDS", "KVTEST_OBJECTS":
        assert f"with {name} is not recorded" in run(f"{nightly} run", **{name: "1"})
    assert run(f"{nightly} unproven").endswith(": quick/1 quick/2\n")
    run(f"{nightly} due --minutes 0")
    assert run(f"{nightly} unproven").endswith(": quick/2\n")
    recorded = run(f"{nightly} run quick/2", MEANWHILE=commit)  # only the results have changed
    assert recorded.endswith(": passed\n")
    assert run(f"{nightly} unproven") == ""


def test_nothing_is_recorded_once_the_checkout_has_changed(record, tmp_path, capsys):
    (head := tmp_path / "head").write_text("a")
    slices = select([part(str(index), f"printf {commit} > {head}") for index, commit in enumerate("aba")])
    assert Runner(record, head.read_text).run(slices)
    assert [bool(record.of(each)) for each in slices] == [True, False, False]
    assert capsys.readouterr().out.endswith("passed (not recorded)\n")


def test_a_change_of_the_checkout_hides_no_failure_of_a_running_slice(record, tmp_path):
    (head := tmp_path / "head").write_text("a")
    running, later = select([part("hunt", f"printf b > {head}; false", slices=2)])
    assert not Runner(record, head.read_text, seed=7).run([running, later])
    assert (record.of(running).failure, record.of(running).seed) == ("failed", 7)
    assert record.of(later) is None


def test_a_slice_leaves_no_children(record, tmp_path):
    run = f"exec 9> {tmp_path}/lock; flock 9; sleep 1000 &"
    assert Runner(record, lambda: "a").run(select([part("parent", run, minutes=1, slices=2)]))


def test_a_slice_that_takes_too_long_fails(record: Results, capsys: pytest.CaptureFixture[str]) -> None:
    assert not Runner(record, lambda: "a").run(select([part("endless", "exec sleep 1000", minutes=0.002)]))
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
    assert run("rest", "e2e") == (1, ["compiled", "e2e"])
    assert run("e2e", "misspelled") == (1, [])


def test_slices_share_a_new_lab_until_one_fails_or_needs_none(record, tmp_path, monkeypatch):
    scripts = {
        "tests/tools/kube/kube": "[ $1 = build ] || echo $1 >> calls",
        "tests/system/e2e/run": "[ $1 = images ] && exit; echo $SLICE >> calls; [ $E2E_KEEP -a $SLICE != 2 ]",
    }
    for name, script in scripts.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setattr("nightly.runner.ROOT", tmp_path)
    for name in "E2E_KEEP", "KUBECONFIG":
        monkeypatch.delenv(name, raising=False)
    parts = [part("kube", "", files=["tests/system/e2e/x"], slices=3), part("other", "echo other >> calls")]
    assert not Runner(record, lambda: "a").run(select(parts))
    assert (tmp_path / "calls").read_text().split() == ["down", "1", "2", "down", "3", "down", "other"]


def test_parts_with_containers_run_beside_the_others_after_all_preparations(record, tmp_path, monkeypatch):
    monkeypatch.setattr("nightly.runner.ROOT", tmp_path)
    os.mkfifo(tmp_path / "meeting")
    parts = [
        part("lab", "cat built > meeting", containers=True),
        part("plain", "cat meeting >&2"),
        part("late", "false; true", prepare="echo once >> built", slices=2),
    ]
    assert not Runner(record, lambda: "a").run(*queues(select(parts)))
    assert [record.of(each).failure for each in select(parts)] == ["", "", "failed", "failed"]
    assert (tmp_path / "build/nightly/plain-1.log").read_text() == "once\n"


def test_a_part_that_needs_the_cores_runs_after_both_queues(record, tmp_path, monkeypatch):
    monkeypatch.setattr("nightly.runner.ROOT", tmp_path)
    os.mkfifo(tmp_path / "meeting")
    parts = [
        part("lab", "echo > meeting; echo shared >> order", containers=True),
        part("timed", "echo alone >> order", alone=True),
        part("plain", "cat meeting; echo shared >> order"),
    ]
    assert Runner(record, lambda: "a").run(*queues(select(parts)))
    assert (tmp_path / "order").read_text().split() == ["shared", "shared", "alone"]


@pytest.mark.outside
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_ends_both_queues(tmp_path, number):
    table = '[{0}]\nrun = "echo $$ > {0}; exec sleep 1000"\ncompiled = false\nslices = 2\ncontainers = {1}\n'
    folder = copy_runner(tmp_path, table.format("lab", "true") + table.format("plain", "false"))
    for name in "lab", "plain":
        os.mkfifo(tmp_path / name)
    with subprocess.Popen([sys.executable, "-m", "nightly", "run"], cwd=folder.parent) as runner:
        pids = [int((tmp_path / name).read_text()) for name in ("lab", "plain")]
        runner.send_signal(number)
    assert runner.returncode == 1
    assert not any(Path(f"/proc/{pid}").exists() for pid in pids)
