"""A well filled quota is normal, and costs no extra writes."""

import random

import pytest
from kvclient.sync import Client
from kvclient.txn import op_put
from kvtest.processes import MemberProcess
from kvtest.released.data import connect

VALUE_BYTES = 3000


@pytest.fixture
def member(tmp_path):
    made = MemberProcess("full", tmp_path)
    yield made
    made.kill()
    print(made.log_tail)


def write_and_compact(member, numbers):
    with Client(member.client_url, timeout_s=60) as kv, connect(member) as call:
        for first in range(0, len(numbers), 100):
            batch = numbers[first : first + 100]
            response = kv.txn(success=[op_put(f"/pods/{n}", random.randbytes(VALUE_BYTES)) for n in batch])
        call("KV/Compact", revision=response.header.revision, physical=True)


def db_size(member):
    with connect(member) as call:
        return call("Maintenance/Status").dbSize


def test_values_stay_out_of_leveldb_at_four_fifths_of_the_quota(member):
    keys = 4000
    member.flags["quota-backend-bytes"] = str(keys * VALUE_BYTES * 5 // 4)
    member.restart()
    for first in range(0, keys, 500):
        write_and_compact(member, range(first, first + 500))
    files = [*member.home.glob("state-1/*.ldb"), *member.home.glob("state-1/*.log")]
    assert 0 < sum(file.stat().st_size for file in files) < keys * VALUE_BYTES / 10
