"""The nightly jobs leave no test out, and run what is due."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from kvtest.documents import ROOT, called_targets, documents, make_targets
from nightly.inputs import Checkout
from nightly.jobs import TABLE, read_steps, select
from nightly.results import Results
from nightly.runner import Runner

STEPS = read_steps(ROOT)
#: A test that notes its run, and fails while a file with its name exists.
TEST = """
import os, pytest
@pytest.mark.nightly
def test_it():
    print("{0}", file=open("build/ran", "a"), flush=True)
    assert not os.path.exists("build/{0}-fails")
"""


class Project:
    """A checkout with the real runner, whose lab only notes its calls."""

    def __init__(self, root: Path) -> None:
        self.root = root
        shutil.copytree(ROOT / ".ci/nightly", root / ".ci/nightly")
        self.write("build/ran", "")
        self.write(".gitignore", "build\n.*_cache\n.hypothesis\n__pycache__")
        self.write("pytest.ini", "[pytest]\nmarkers = nightly")
        self.write("tests/tools/kube/kube", f"#!/bin/sh\n[ $1 = build ] || echo $1 >> {root}/build/ran")
        subprocess.run(["git", "init", "--quiet", root], check=True)

    def write(self, name: str, text: str) -> None:
        (path := self.root / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n")
        path.chmod(0o755)

    def define(self, **jobs: str) -> None:
        self.write(TABLE, "\n".join(f"[{job}]\ncompiled = false\n{steps}" for job, steps in jobs.items()))

    def start(self, *arguments: str, **variables: str) -> subprocess.Popen[bytes]:
        environment = {
            "PATH": os.environ["PATH"],
            "KUBE_DIR": str(self.root / "build"),
            "JOBS": "0",
            "PYTHONPATH": os.pathsep.join([str(self.root / ".ci"), *sys.path]),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTEST_PLUGINS": "kvtest.suite.passes,kvtest.suite.outside,xdist.plugin,"
            "_hypothesis_pytestplugin",
        }
        command = [sys.executable, "-m", "nightly", *arguments]
        return subprocess.Popen(command, cwd=self.root, env=environment | variables)

    def run(self, *arguments: str, **variables: str) -> tuple[bool, list[str]]:
        """Whether the run has passed, and what its steps have noted."""
        self.write("build/ran", "")
        status = self.start("run", *arguments, **variables).wait()
        return status == 0, (self.root / "build/ran").read_text().split()

    def results(self) -> Results:
        return Results(self.root / "build/results", self.root)

    def due(self) -> list[str]:
        steps = self.results().due(read_steps(self.root))
        return [Path(name).stem for step in steps for name in step.files or [step.title]]


@pytest.fixture(params=[pytest.param(None, marks=pytest.mark.outside, id="git")])
def project(tmp_path: Path) -> Project:
    return Project(tmp_path)


def test_every_test_file_is_in_one_step_that_can_run_it(pytestconfig: pytest.Config) -> None:
    files = [
        path for pattern in pytestconfig.getini("python_files") for path in ROOT.glob(f"tests/**/{pattern}")
    ]
    assert sorted(ROOT / file for step in STEPS if not step.reruns for file in step.files) == sorted(files)
    assert len({step.name for step in STEPS}) == len(STEPS)
    for step in STEPS:
        assert bool(step.files) == ("$PYTEST" in step.command), step.name
        assert all(("/e2e/" in file) == step.is_on_kubernetes for file in step.files)
        assert not step.groups or len(step.patterns) == len(step.files)
        is_filtered = re.search(r"PYTEST.* -(k|m(?! nightly$)) ", step.command)
        assert step.reruns or not is_filtered, "that would leave out tests that CI doesn't run"


def test_the_jobs_call_every_hunt_and_only_targets_that_exist() -> None:
    called = called_targets("\n".join(command for step in STEPS for command in (step.run, *step.preparation)))
    assert called <= make_targets()
    hunts = {name for name in make_targets() if name.startswith("hunt ")}
    assert hunts - called == {"hunt list", "hunt same-plans", "hunt mutants"}  # tests run the last two


def test_the_documents_and_the_workflow_name_the_jobs_and_steps() -> None:
    jobs = {step.job for step in STEPS}
    text = "".join(path.read_text() for path in documents())
    assert set(re.findall(rf"[`=]((?:{'|'.join(jobs)})/[a-z-]+)`", text)) <= {step.name for step in STEPS}
    workflow = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())
    lists = re.findall(r"\[.*?\]", workflow["jobs"]["job"]["strategy"]["matrix"]["job"])
    assert [set(json.loads(each)) for each in lists] == [jobs - {"soak", "timing"}, jobs]


@pytest.mark.outside
def test_green_depends_on_the_whole_product_and_the_other_steps_on_files_that_exist() -> None:
    checkout, patterns = Checkout(ROOT), {pattern for step in STEPS for pattern in step.inputs}
    assert "kubernetes/flux" in {step.name for step in select(STEPS, ["green"])}
    assert all(step.green != bool(step.inputs) for step in STEPS)
    assert [pattern for pattern in patterns if not checkout.matching(pattern)] == []


@pytest.mark.outside
def test_the_changelog_makes_no_command_and_no_test_on_kubernetes_due(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    before, read = Checkout(ROOT), Path.read_bytes
    monkeypatch.setattr(Path, "read_bytes", lambda path: b"" if path.name == "CHANGELOG.md" else read(path))
    after = Checkout(ROOT)
    for step in STEPS:
        for file in step.files if step.is_on_kubernetes else [""]:
            assert before.key(step, file) == after.key(step, file), step.name


@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("xyz", f"see {TABLE}"),
        ("sim", "did you mean simulation/sim or soak/sim"),
        ("kubernetes/flx", "did you mean kubernetes/flux"),
    ],
)
def test_an_unknown_name_is_refused(name: str, advice: str) -> None:
    with pytest.raises(SystemExit, match=f"no job or step {name}: {advice}"):
        select(STEPS, [name])


@pytest.mark.parametrize("workers", ["0", "2"])
def test_only_failed_and_edited_files_run_again(project: Project, workers: str) -> None:
    project.define(job='all = { tests = ["*"] }')
    for name in "bc":
        project.write(f"tests/some/test_{name}.py", TEST.format(name))
    project.write("tests/some/test_a.py", TEST.format("a") + "@pytest.mark.nightly\ndef test_later(): pass")
    project.write("build/a-fails", "")
    assert not project.run(JOBS=workers)[0]
    assert project.due() == ["test_a"]
    (project.root / "build/a-fails").unlink()
    project.write("tests/some/test_c.py", TEST.format("edited"))
    assert project.run() == (True, ["a", "edited"])
    assert project.run() == (True, [])


def test_a_step_fails_if_none_of_its_files_has_a_nightly_test(project: Project) -> None:
    project.define(job='all = { tests = ["*"] }')
    project.write("tests/some/test_a.py", "def test_for_ci(): pass")
    assert project.run() == (False, [])
    project.write("tests/some/test_b.py", TEST.format("b"))
    assert project.run() == (True, ["b"])
    project.write("tests/some/test_a.py", "def test_edited(): pass")
    assert project.run() == (True, [])


@pytest.mark.parametrize(
    ("text", "workers"),
    [
        ("pytest.importorskip('no_such_module')", "0"),
        ("class TestBroken:\n    @pytest.mark.parametrize('unknown', [1])\n    def test_it(self): pass", "1"),
    ],
    ids=["skipped", "broken"],
)
def test_a_file_whose_tests_are_not_all_collected_stays_due(
    project: Project, text: str, workers: str
) -> None:
    project.define(job='all = { tests = ["*"] }')
    project.write("tests/some/test_a.py", TEST.format("a") + text)
    project.write("tests/some/test_b.py", TEST.format("b"))
    assert not project.run(JOBS=workers)[0]
    assert "test_a" in project.due()


@pytest.mark.parametrize(
    ("edited", "due"),
    [
        ("node/member.py", ["test_a", "test_b", "test_c", "sim"]),
        ("tests/two/data.txt", ["test_a", "test_b", "test_c", "sim"]),
        ("Dockerfile", ["test_a", "test_b", "test_c", "sim", "image"]),
        ("tests/one/test_a.py", ["test_a", "test_b"]),
        ("tests/one/test_b.py", ["test_b"]),
        ("tests/two/conftest.py", ["test_c"]),
        ("tests/support/kvtest/ports.py", ["test_a", "test_b", "sim"]),
        ("tests/support/kvtest/buckets.py", ["test_c"]),
        ("docs/guide.md", ["test_c"]),
        ("tests/support/kvtest/unused.py", []),
        ("CHANGELOG.md", []),
        ("README.md", ["test_b", "test_c"]),
        ("node/README.md", ["test_b"]),
        ("tests/system/compat/go/main.go", ["test_c"]),
    ],
)
def test_an_edit_makes_due_what_uses_the_file(project: Project, edited: str, due: list[str]) -> None:
    project.define(
        job='all = { tests = ["*"] }\nsim = { run = "make hunt NAME=sim" }',
        packaging='image = { run = "true", inputs = ["Docker*"] }',
    )
    project.write("tests/tools/instruments.toml", "hunt.sim.run = '$PY -m kvtest.sim'")
    project.write("tests/support/kvtest/sim/world.py", "from kvtest import (\n  other,\n  ports,\n)")
    project.write("tests/one/test_a.py", "from kvtest.sim.world import World")
    project.write("tests/one/test_b.py", "from .test_a import World\nPAGE = NODE / 'README.md'")
    project.write("tests/two/test_c.py", 'PAGES = "docs/guide.md", "README.md"')
    project.write("tests/two/conftest.py", "import kvtest.buckets, kvtest.compat")
    for step in read_steps(project.root):
        project.results().record(step, step.files or [""])
    assert project.due() == []
    project.write(edited, "# edited")
    assert project.due() == due


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_run_ends_both_queues_and_resumes(project: Project, number: int) -> None:
    wait = "echo $$ > build/{0}; [ -e build/go ] || exec sleep 1000"
    project.define(
        job=f"""first = {{ run = "echo first >> build/ran" }}
        all = {{ tests = ["*"] }}
        lab = {{ run = ": docker; {wait.format("lab")}" }}"""
    )
    project.write("tests/some/test_a.py", TEST.format("a"))
    waits = f"    __import__('subprocess').run({wait.format('b')!r}, shell=True)"
    project.write("tests/some/test_b.py", TEST.format("b") + waits)
    pipes = [project.root / "build" / name for name in ("lab", "b")]
    for pipe in pipes:
        os.mkfifo(pipe)
    with project.start("run") as runner:
        pid, _ = (int(pipe.read_text()) for pipe in pipes)
        runner.send_signal(number)
    assert runner.returncode == 1
    assert not Path(f"/proc/{pid}").exists()
    assert project.due() == ["test_b", "lab"]
    for pipe in pipes:
        pipe.unlink()
    project.write("build/go", "")
    assert project.run() == (True, ["b"])


def test_only_the_soak_draws_seeds_and_it_keeps_one_until_it_has_passed(project: Project) -> None:
    project.define(
        job='green = true\nhunt = { soak = true, run = "echo $SEED >> build/ran" }',
        soak='inputs = ["releases"]\nlong = { run = "echo $SEED >> build/ran; [ -e build/mended ]" }',
    )
    assert project.run("green") == (True, ["1"])
    is_passed, (seed, same) = project.run("nightly")
    assert (is_passed, same) == (False, seed)
    assert seed != "1"
    assert project.run("soak/hunt", "--again") == (True, [seed])
    project.write("build/mended", "")
    assert project.run(SEED="0") == (True, ["0"] * 3)
    assert project.start("due").wait() == 1
    project.write("node/member.py", "# mended")
    assert project.run("nightly") == (True, [seed])
    assert not (project.root / "build/results/soak-seed").exists()
    assert project.start("due", "nightly").wait() == 0


def test_a_later_failure_cancels_a_pass(project: Project) -> None:
    project.define(job='step = { run = "[ ! -e build/fails ]" }')
    assert project.run()[0]
    project.write("build/fails", "")
    assert not project.run("--again")[0]
    assert project.due() == ["step"]


def test_a_narrowed_run_is_not_recorded(project: Project) -> None:
    project.define(job='step = { run = "true" }')
    for name in "ONLY", "RAFT_SEEDS", "KVTEST_OBJECTS":
        assert project.run(**{name: "1"})[0]
    assert project.due() == ["step"]


def test_nothing_is_recorded_for_files_that_were_edited_during_the_run(project: Project) -> None:
    project.define(job='edits = { run = "touch member.py" }\nlater = { run = "true" }')
    assert not project.run()[0]
    assert project.due() == ["edits", "later"]
    (project.root / "member.py").unlink()
    assert project.due() == ["edits", "later"]


def test_nor_for_an_edit_that_was_undone(project: Project) -> None:
    project.write("member.py", "faulty")
    project.define(job='edits = { run = "echo mended > member.py; echo faulty > member.py" }')
    os.utime(project.root / "member.py", (0, 0))
    assert not project.run()[0]
    assert project.due() == ["edits"]


def test_a_run_fails_if_an_edit_has_voided_one_of_its_earlier_steps(project: Project) -> None:
    project.define(job='first = { run = "true" }\nedits = { run = "touch member.py", inputs = ["other"] }')
    assert not project.run()[0]
    assert project.due() == ["first"]


def test_one_passed_step_neither_passes_its_job_nor_allows_a_tag(project: Project, capfd) -> None:
    project.define(job='one = { run = "true" }\nother = { run = "true" }')
    assert project.run("job/one")[0]
    old = [f"--assume-old={sys.prefix}/.members", f"VENV={sys.prefix}"]
    variables = {"PYTHONPATH": str(project.root / ".ci"), "KUBE_DIR": str(project.root / "build")}
    command = ["make", "--file", ROOT / "Makefile", *old, "due", "tag", "NAME=job/one"]
    assert subprocess.run(command, cwd=project.root, env=os.environ | variables).returncode
    assert re.findall(r"nightly +job +(.*)", capfd.readouterr().out) == ["passed: one", "due: other"]


def test_a_step_leaves_no_children(project: Project) -> None:
    step = '{ run = "exec 9> build/lock; flock 9; sleep 1000 &" }'
    project.define(job=f"first = {step}\nsecond = {step}")
    assert project.run()[0]


def test_a_step_that_hangs_fails(project: Project, monkeypatch, capsys) -> None:
    monkeypatch.setattr("nightly.runner.HANG_S", 0.1)
    project.define(job='endless = { run = "exec sleep 1000" }')
    assert not Runner(project.root, project.results()).run(read_steps(project.root))
    assert "hung" in capsys.readouterr().out


def test_steps_share_a_new_lab_until_one_fails_or_needs_none(project: Project) -> None:
    steps = [f'{name} = {{ groups = ["{name}"] }}' for name in "abc"]
    project.define(job="\n".join(['other = { run = "echo docker >> build/ran" }', *steps]))
    script = "[ $1 = images ] && exit; echo $E2E_GROUPS >> build/ran; [ $E2E_KEEP -a $E2E_GROUPS != b ]"
    project.write("tests/system/e2e/run", f"#!/bin/sh\n{script}")
    for name in "abc":
        project.write(f"tests/system/e2e/test_{name}.py", "")
    assert project.run() == (False, ["down", "a", "b", "down", "c", "down", "docker"])


def test_two_queues_follow_all_preparations_and_precede_a_step_that_needs_the_cores(project: Project) -> None:
    os.mkfifo(project.root / "build/meeting")
    project.define(
        job="""timed = { run = "echo alone >> build/ran", alone = true }
        lab = { run = ": docker; echo > build/meeting; echo shared >> build/ran" }
        plain = { run = "cat build/meeting; echo shared >> build/ran", prepare = ["echo built >> build/ran"] }
        late = { run = "false; true", prepare = ["echo built >> build/ran"] }
        unprepared = { run = "true", prepare = ["false"] }"""
    )
    assert project.run() == (False, ["built", "shared", "shared", "alone"])
    assert project.due() == ["late", "unprepared"]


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
