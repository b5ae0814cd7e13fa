"""Client libraries of other projects work with kvnode as they do with etcd.

The checks are in the programs of ``tests/system/compat/<language>``.
"""

from typing import Any

import pytest


def test_the_client_works_as_expected(session: Any, check: str) -> None:
    why = session.talk.result(check)
    if why is not None:
        pytest.fail(why, pytrace=False)


def test_all_members_have_the_same_data_at_the_end(session: Any) -> None:
    session.members.assert_alike()
