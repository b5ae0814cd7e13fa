"""Short runs of `make hunt NAME=moves`. They judge only what doesn't depend on the machine's speed."""

import random
from pathlib import Path

import pytest
from kvtest.chaos.run import Settings
from kvtest.moves.move import move
from kvtest.moves.stage import staged
from kvtest.moves.standby import take_over
from kvtest.programs import program

pytestmark = [pytest.mark.impatient, pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.fixture
def settings(tmp_path: Path) -> Settings:
    seed = random.randrange(1 << 32)
    print(f"seed {seed}")
    return Settings(minutes=0.03, members=1, seed=seed, directory=tmp_path, pause_s=1.0)


@pytest.mark.parametrize("kills", [False, pytest.param(True, marks=pytest.mark.nightly)])
@pytest.mark.outside
async def test_a_move_under_load_loses_nothing(settings: Settings, kills: bool) -> None:
    if (etcd := program("etcd")) is None:
        pytest.skip("no etcd: `tests/tools/kube/kube build` makes one")
    async with staged(
        settings, etcd, "--max-pause=90s", "--command-timeout=60s", has_porcupine=False
    ) as stage:
        await move(stage, kills=kills)
    assert not stage.outcome.violations


@pytest.mark.nightly
async def test_a_standby_has_the_history_of_its_source_without_gaps(settings: Settings) -> None:
    async with staged(settings, None, "--no-pass-on", has_porcupine=False) as stage:
        await take_over(stage)
    assert not stage.outcome.violations
