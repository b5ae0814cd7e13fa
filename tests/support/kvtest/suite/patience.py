"""Gives the members and clients that a test makes long timeouts, so that a busy machine fails no test.

A test about elections, short leases or timeouts is marked ``impatient``, and gets the product's defaults. So
do the fixtures that tests share, unless they pass `kvtest.processes.PATIENT_FLAGS`, and the tests marked
``nightly``, which try the product as we ship it.
"""

import sys
from collections.abc import Iterator

import pytest
from kvclient import aio, sync
from kvtest import processes
from kvtest.waiting import DEADLINE_S
from kvtools.ctl import session


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "impatient: members and clients keep the product's default timeouts")


@pytest.fixture(autouse=True)
def _patience(request: pytest.FixtureRequest) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if not any(map(request.node.get_closest_marker, ("impatient", "nightly"))):
            _lengthen_timeouts(patch)
        yield


def _lengthen_timeouts(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(processes, "default_flags", processes.PATIENT_FLAGS)
    patch.setattr(session, "_DEFAULT_TIMEOUT_S", DEADLINE_S)
    for client in (aio.Client, sync.Client):
        for name in ("timeout_s", "dial_timeout_s"):
            patch.setitem(client.__init__.__kwdefaults__, name, DEADLINE_S)
    if operators_client := sys.modules.get("kvoperator.clients.member"):  # Only some tests import it.
        for name in ("_READ_TIMEOUT_S", "_DIAL_TIMEOUT_S", "_WRITE_TIMEOUT_S"):
            patch.setattr(operators_client, name, DEADLINE_S)
