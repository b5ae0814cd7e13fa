"""A member for arm64, under QEMU, agrees with members for x86-64 and shares their data formats."""

import pytest
from kvclient.sync import Client
from kvtest.processes import ClusterProcesses

pytestmark = [pytest.mark.nightly, pytest.mark.outside, pytest.mark.timeout(900)]


def test_members_agree_and_open_the_data_of_the_other_processor(tmp_path, python_for):
    cluster = ClusterProcesses(tmp_path, 3, flags={"election-timeout": "5000"})
    cluster[0].command = (python_for("arm64"), "-m", "kvnode")
    expected = {}
    try:
        for turn in range(2):
            cluster.start(timeout_s=400)
            with Client(cluster.endpoints[turn], timeout_s=60, dial_timeout_s=60) as client:
                for size in (0, 1, 300, 5_000, 200_000):
                    expected[f"{turn}/{size}"] = b"\xfe" * size
                    client.put(f"{turn}/{size}", b"\xfe" * size)
            for endpoint in cluster.endpoints:
                with Client(endpoint, timeout_s=60, dial_timeout_s=60) as client:
                    assert {key: client.get(key).value for key in expected} == expected
            assert len({member.hash_kv().hash for member in cluster}) == 1
            cluster.stop()
            cluster[0].command, cluster[1].command = cluster[1].command, cluster[0].command
    finally:
        cluster.close()
