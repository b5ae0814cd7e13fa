"""A short run of `make hunt NAME=bad-days`, and stories that begin on a release."""

from collections import Counter
from pathlib import Path

import pytest
from kvtest.bad_days.play import RELEASES, SOURCES, play
from kvtest.bad_days.stage import Outcome, Settings
from kvtest.bad_days.stories import shrink, story_of
from kvtest.programs import program
from kvtest.released.checkouts import unpack

pytestmark = pytest.mark.timeout(900)

_STANDBY = "kvcluster write start-follower settle start-standby-archiver settle"
#: Releases in which the randomized test must find known faults.
FAULTY = {"0.2.0": "2184b70", "0.3.0": "b4ff4e1e"}
#: Stories, each with the rule that version 0.3.0 breaks in it.
FAULTS_OF_0_3 = [
    ("restore-is-usable", "kvcluster+auth+tls+bucket+key+2^32 write:4 night wait:year drill"),
    ("must-read-past", "kvcluster write wait:week step-clock:-2 wait:day write restart"),
    ("nothing-grows", "kvcluster+level1 3*night measure 6*night measure"),
    (
        "must-archive",
        "kvcluster start-archiver settle write settle wait:day write settle expire:changes write",
    ),
    ("must-verify-standby", f"{_STANDBY} switch pause"),
    ("standby-time-is-true", f"{_STANDBY} stop-follower write wait:day pause wait:day start-follower"),
    ("must-join", "kvcluster+three+2^31 write replace-member"),
]


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    directory = tmp_path_factory.mktemp("released")
    return {name: unpack(commit, directory) for name, commit in (RELEASES | FAULTY).items()}


def decide(story: str, directory: Path, settings: Settings) -> Outcome:
    """Play a story, and again if the machine was too slow for a verdict."""
    if story.startswith("etcd") and not (program("etcd") and program("etcdutl")):
        pytest.skip("no etcd: `tests/tools/kube/kube build` makes it")
    for attempt in "123":
        outcome = play(story, directory / attempt, settings)
        print(f"make hunt NAME=bad-days STORY='{story}'")
        print((directory / attempt / "story.log").read_text())
        if outcome.findings or not outcome.undecided:
            return outcome
    pytest.fail(outcome.undecided)


def passed_checks(story: str, directory: Path, released: dict[str, Path]) -> Counter[str]:
    outcome = decide(story, directory, Settings(released=released))
    assert not outcome.findings
    return outcome.checks


@pytest.mark.sample(6)
@pytest.mark.parametrize("seed", range(4, 10))
@pytest.mark.outside
def test_a_random_story_breaks_no_rule(seed: int, tmp_path: Path, released: dict[str, Path]) -> None:
    checks = passed_checks(story_of(seed, SOURCES), tmp_path, released)
    assert checks["restore-is-true"] or checks["copy-is-true"]


@pytest.mark.outside
def test_a_released_archive_is_continued_and_restored(tmp_path: Path, released: dict[str, Path]) -> None:
    story = (
        "0.10.0 add-user write start-archiver settle lease write:4 check kill-archiver write:2"
        " upgrade-tools start-archiver write:2 check upgrade-source delete-user lease write:2"
    )
    assert passed_checks(story, tmp_path, released)["window-is-one-history"] >= 3
    assert not list(tmp_path.glob("*/archive/generation-*")), "the upgrade counted as another history"


@pytest.mark.parametrize(
    "upgrade",
    [
        "upgrade-tools write settle upgrade-standby",
        "upgrade-standby write settle upgrade-source write settle upgrade-tools",
    ],
    ids=["follower first", "members first"],
)
@pytest.mark.outside
def test_a_released_standby_goes_on_and_takes_over(
    upgrade: str, tmp_path: Path, released: dict[str, Path]
) -> None:
    story = f"0.10.0 add-user write start-follower settle lease write:4 {upgrade} add-user write:2 switch"
    checks = passed_checks(story, tmp_path, released)
    assert checks["must-switch"]
    assert checks["switch-is-true"]


@pytest.mark.sample(9)
@pytest.mark.parametrize(("rule", "story"), FAULTS_OF_0_3)
@pytest.mark.outside
def test_time_breaks_no_rule(rule: str, story: str, tmp_path: Path, released: dict[str, Path]) -> None:
    assert passed_checks(story, tmp_path, released)[rule]


@pytest.mark.outside
def test_a_clock_step_that_the_archiver_has_missed_costs_only_the_overlap(tmp_path: Path) -> None:
    story = (
        "kvcluster write start-archiver settle stop-archiver update wait:day step-clock:-30 wait:day update"
        " start-archiver"
    )
    assert passed_checks(story, tmp_path, {})["must-restore-time"] >= 2


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    "story",
    [
        "kvcluster+2^63 write start-follower settle write switch",
        "kvcluster add-user start-follower settle switch delete-user switch",
        "0.10.0+level1 write start-follower settle upgrade-source upgrade-tools switch",
    ],
)
@pytest.mark.outside
def test_a_switch_is_true(story: str, tmp_path: Path, released: dict[str, Path]) -> None:
    assert passed_checks(story, tmp_path, released)["switch-is-true"]


@pytest.mark.nightly
@pytest.mark.parametrize(("rule", "story"), FAULTS_OF_0_3)
@pytest.mark.outside
def test_the_hunt_finds_the_faults_of_time(
    rule: str, story: str, tmp_path: Path, released: dict[str, Path]
) -> None:
    assert rule in dict(decide(story, tmp_path, Settings(former=released["0.3.0"], patience_s=30)).findings)


@pytest.mark.outside
def test_the_hunt_finds_a_known_fault(tmp_path: Path, released: dict[str, Path]) -> None:
    story = "kvcluster write:2 back-up wipe write:4 compact prune"
    assert "archive-keeps-last-copy" in dict(
        decide(story, tmp_path, Settings(former=released["0.2.0"])).findings
    )


def test_a_story_shrinks_to_the_events_that_matter() -> None:
    story = "etcd write save wipe write:2 pause lease restart compact write"
    assert shrink(story, lambda shorter: {"wipe", "compact"} <= set(shorter.split())) == "etcd wipe compact"
