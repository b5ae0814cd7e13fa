"""Only a write that is permitted can stop everybody's writes."""

import os

import pytest
from kvclient import KvClientError
from kvclient.sync import Client
from kvclient.tokens import Credentials
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S


def test_a_put_beyond_the_quota_raises_the_alarm_only_with_permission(tmp_path, monkeypatch):
    monkeypatch.setenv("ETCD_ROOT_PASSWORD", "pw")
    with ClusterProcesses(tmp_path, flags={"quota-backend-bytes": "1000000", "bcrypt-cost": "4"}) as cluster:
        for user, refusal, alarms in ("guest", "permission denied", 0), ("root", "space exceeded", 1):
            root, client = (
                Client(cluster.endpoints, credentials=Credentials(name, "pw"), timeout_s=DEADLINE_S)
                for name in ("root", user)
            )
            with root, client:
                if user != "root":
                    root.auth.add_user(user, "pw")
                with pytest.raises(KvClientError, match=refusal):
                    client.put("key", os.urandom(1_400_000))
                assert len(root.maintenance.alarms().alarms) == alarms
