"""The lowest versions that pyproject.toml allows work."""

import subprocess

import pytest
from kvtest.documents import ROOT
from kvtest.processes import ClusterProcesses

pytestmark = [pytest.mark.nightly, pytest.mark.outside, pytest.mark.timeout(900)]


def test_the_tools_work_with_a_member(tmp_path, tour, python_for):
    python = python_for("lowest")
    with ClusterProcesses(tmp_path, command=(python, "-m", "kvnode")) as cluster:
        assert tour([python], cluster.endpoints[0]) == "linux"


@pytest.mark.parametrize(
    "pattern",
    [
        *(f"kvclient/test_client_{name}.py" for name in ("auth", "failover", "programs", "tls", "watch")),
        "kvnode/rpc/test_*json*.py",
        "kvnode/net/test_tls_certificates.py",
        *(f"kvoperator/test_{name}.py" for name in ("addresses", "leader", "login", "run")),
        "kvoperator/certificates/test_renewal.py",
        "kvoperator/inspection/test_certificate_faults.py",
    ],
)
def test_the_tests_that_depend_most_on_libraries_pass(python_for, pattern):
    files = list((ROOT / "tests").glob(pattern))
    assert files
    options = ["-q", "-m", "not outside", "-W", "ignore::DeprecationWarning", "--tb=short"]
    # It expects a detail that an old grpcio leaves out of its errors.
    options += ["-k", "not expired_certificate_is_still_refused"]
    assert subprocess.call([python_for("lowest"), "-m", "pytest", *options, *files], cwd=ROOT) == 0
