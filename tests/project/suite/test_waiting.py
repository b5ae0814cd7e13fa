"""The one way to wait, and the timeouts that tests get."""

import pytest
from kvtest.processes import MemberProcess
from kvtest.waiting import until, wait_until


async def test_a_wait_returns_the_first_true_result():
    async def probe():
        return next(results)

    results = iter([0, None, "first", [], "second"])
    assert (wait_until(results.__next__), await until(probe)) == ("first", "second")


def test_a_wait_that_fails_names_its_goal_and_the_last_error():
    with pytest.raises(TimeoutError, match="the key exists") as caught:
        wait_until(lambda: {}["key"], "the key exists", ignoring=KeyError, timeout_s=0)
    assert isinstance(caught.value.__cause__, KeyError)
    with pytest.raises(KeyError):
        wait_until(lambda: {}["key"], ignoring=OSError)


@pytest.mark.parametrize("is_patient", [True, pytest.param(False, marks=pytest.mark.impatient)])
def test_members_are_patient_unless_a_test_is_marked(tmp_path, is_patient):
    assert ("election-timeout" in MemberProcess("m1", tmp_path).flags) == is_patient
