"""Only a write that is permitted can stop everybody's writes."""

import os

from kvtest.commands import call_kvctl
from kvtest.processes import ClusterProcesses


def test_a_put_beyond_the_quota_raises_the_alarm_only_with_permission(tmp_path, monkeypatch):
    monkeypatch.setenv("ETCD_ROOT_PASSWORD", "pw")
    with ClusterProcesses(tmp_path, flags={"quota-backend-bytes": "1000000", "bcrypt-cost": "4"}) as cluster:

        def kvctl(user, *words, stdin=b""):
            return call_kvctl(cluster.endpoints, f"--user={user}:pw", *words, stdin=stdin)

        assert kvctl("root", "user", "add", "guest:pw").code == 0
        for user, refusal in ("guest", "permission denied"), ("root", "space exceeded"):
            assert refusal in kvctl(user, "put", "key", stdin=os.urandom(1_400_000)).error_text
            assert ("NOSPACE" in kvctl("root", "alarm", "list").text) == (user == "root")
