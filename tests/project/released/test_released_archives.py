"""An archive that a release has made is continued, pruned, verified and restored with the same commands."""

import json
import subprocess
from pathlib import Path

import pytest
from kvclient.sync import Client
from kvtest.commands import call_kvctl
from kvtest.processes import ClusterProcesses
from kvtest.released.checkouts import RELEASES, RELEASES_0_1, released_kvctl
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.outside, pytest.mark.slow, pytest.mark.nightly]


@pytest.mark.parametrize("release", RELEASES[len(RELEASES_0_1) :])
def test_a_nightly_job_goes_on_after_the_upgrade(release: str, tmp_path: Path) -> None:
    old_kvctl, archive = released_kvctl(release, tmp_path), tmp_path / "archive"
    with (
        ClusterProcesses(tmp_path, flags={"max-feature-level": "1"}) as cluster,
        Client(cluster.endpoints, timeout_s=DEADLINE_S) as client,
    ):
        options = [f"--endpoints={cluster.endpoints[0]}", "--command-timeout=60s", "--dial-timeout=60s"]
        job = ["backup", "run", str(archive), "--keep=2"]

        def kvctl(*arguments: str) -> str:
            done = call_kvctl([], *options, *arguments)
            assert done.code == 0, done
            return done.text

        def day() -> None:
            client.put("order", "new")
            kvctl("compaction", str(client.put("order", "paid")))

        with subprocess.Popen([*old_kvctl, *options, *job, "--continuous", "--interval=0.2s"]) as archiver:
            try:
                wait_until(lambda: any(archive.rglob("*.json")), what="the first snapshot")
                client.put("customer", "anna")
                wait_until(lambda: any(archive.glob("*/changes/*-1-2-*.zst")), what="archived")
            finally:
                archiver.terminate()
        day()
        subprocess.run([*old_kvctl, *options, *job], check=True)
        generations = set(archive.glob("generation-*"))
        assert "Restored revision 2" in kvctl(
            "backup", "restore", str(archive), "--revision=2", f"--snapshot-file={tmp_path}/file"
        )
        for _ in range(5):
            kvctl("backup", "verify", str(archive))
            day()
            kvctl(*job)
        windows = json.loads(kvctl("backup", "list", str(archive), "-w", "json"))["windows"]
        last_states = [1] * len(generations)  # version 0.3.0 began one, and promised to keep the former
        assert [window["first_revision"] for window in windows] == [*last_states, 8, 10, 12, 14]
        assert set(archive.glob("generation-*")) == generations
        client.delete("customer")
        day()
        kvctl("backup", "undelete", str(archive), "customer", "--revision=14", "--apply")
        assert kvctl("get", "customer").split() == ["customer", "anna"]
