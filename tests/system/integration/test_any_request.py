"""Random requests. None may crash a member or delay its other clients.

``make hunt NAME=requests`` sends more of them. KVTEST_SEED selects others here.
"""

import os
from pathlib import Path

import pytest
from kvtest.hunts.request_maker import METHODS
from kvtest.hunts.requests import ask_state_machine
from kvtest.members.asked_members import ask_members

pytestmark = pytest.mark.costly

SEED = int(os.environ.get("KVTEST_SEED", "1"))
#: `make hunt NAME=requests` reports turns of the event loop from 50 ms on. Here, other tests slow them down.
SLOW_TURN_S = 0.5


def test_every_method_answers_or_refuses_any_request() -> None:
    report = ask_state_machine(SEED, 15_000, slow_turn_s=SLOW_TURN_S)
    print(f"KVTEST_SEED={SEED}\n{report}")
    assert not report.failures
    # The test would prove little if all requests were refused, or none.
    answered = {path: count for (path, status), count in report.outcomes.items() if status == "ok"}
    # Some methods succeed only after several others.
    assert len(METHODS.keys() - answered.keys()) <= 3
    assert 0.3 < sum(answered.values()) / report.outcomes.total() < 0.8


@pytest.mark.nightly
def test_three_members_agree_and_accept_writes_after_random_requests(tmp_path: Path) -> None:
    report = ask_members(SEED, 1000, tmp_path, slow_turn_s=SLOW_TURN_S)
    print(f"KVTEST_SEED={SEED}\n{report}")
    assert not report.failures
