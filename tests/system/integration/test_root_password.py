"""ETCD_ROOT_PASSWORD turns authentication on before any client is served."""

import json
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from kvnode.server.errors import ExitCode
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.released.checkouts import RELEASES_0_1
from kvtest.released.data import NAME, connect, extract
from kvtest.waiting import wait_until

pytestmark = pytest.mark.costly


def status_of(member, path, **request):
    """Return the gateway's status code; 503 also while the port is closed."""
    try:
        with urllib.request.urlopen(member.client_url + path, json.dumps(request).encode(), 60) as answer:
            return answer.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code
    except OSError:
        return 503


def logs_in(member, password):
    return status_of(member, "/v3/auth/authenticate", name="root", password=password) == 200


def first_answer_to_a_put(member):
    codes = []

    def answers():
        codes.append(status_of(member, "/v3/kv/put", key="YQ=="))
        return codes[-1] != 503

    wait_until(answers, what="the member answers")
    return codes[-1]


def test_three_members_that_start_at_once_serve_only_root(tmp_path, monkeypatch):
    with ClusterProcesses(tmp_path, 3) as cluster:
        cluster[0].post("/v3/auth/user/add", {"name": "root", "password": "earlier"})
        monkeypatch.setenv("ETCD_ROOT_PASSWORD", "s3cret")
        for member in cluster:
            member.kill()
        for member in cluster:
            member.start()
        for member in cluster:
            assert first_answer_to_a_put(member) == 400
            wait_until(lambda member=member: logs_in(member, "s3cret"), what="root logs in")
            assert not logs_in(member, "earlier")
            assert "s3cret" not in member.log_text
            assert "root keeps a password" not in member.log_text

        monkeypatch.setenv("ETCD_ROOT_PASSWORD", "another")
        member.kill()
        member.start()
        wait_until(lambda: "root keeps a password" in member.log_text, what="the member warns")
        wait_until(lambda: logs_in(member, "s3cret"), what="root logs in as before")


def test_the_password_protects_a_cluster_that_was_open(tmp_path, monkeypatch):
    with ClusterProcesses(tmp_path, 1) as cluster:
        member = cluster[0]
        assert first_answer_to_a_put(member) == 200
        monkeypatch.setenv("ETCD_ROOT_PASSWORD", "s3cret")
        member.kill()
        member.start()
        assert first_answer_to_a_put(member) == 400


def test_the_password_protects_a_cluster_from_before_it_had_an_effect(tmp_path, monkeypatch):
    extract(RELEASES_0_1[-1], tmp_path)
    member = MemberProcess(NAME, tmp_path)
    try:
        member.restart()
        with connect(member) as call:
            call.log_in("root")
            call("Auth/AuthDisable")
        assert first_answer_to_a_put(member) == 200
        monkeypatch.setenv("ETCD_ROOT_PASSWORD", "s3cret")
        member.kill()
        member.start()
        assert first_answer_to_a_put(member) == 400
    finally:
        member.kill()


def test_a_member_that_joins_a_new_cluster_refuses_or_protects_it(tmp_path, monkeypatch):
    with ClusterProcesses(tmp_path, 1) as cluster:
        member = cluster.new_member()
        cluster[0].post("/v3/cluster/member/add", {"peerURLs": [member.peer_url], "isLearner": True})
        monkeypatch.setenv("ETCD_ROOT_PASSWORD", "")
        member.start()
        assert member.wait_exit() == ExitCode.CONFIG
        assert "ETCD_ROOT_PASSWORD is empty" in member.log_text

        monkeypatch.setenv("ETCD_ROOT_PASSWORD", "s3cret")
        member.start()
        wait_until(lambda: logs_in(cluster[0], "s3cret"), what="root logs in")
        assert first_answer_to_a_put(cluster[0]) == 400


def test_a_restored_cluster_is_protected(tmp_path, monkeypatch):
    with ClusterProcesses(tmp_path, 1) as cluster:
        member, snapshot = cluster[0], tmp_path / "snapshot"
        kvctl = [
            Path(sys.executable).with_name("kvctl"),
            "--command-timeout=60s",
            "--dial-timeout=60s",
            "snapshot",
        ]
        subprocess.run([*kvctl, "save", snapshot, "--endpoints", member.client_url], check=True)
        member.kill()
        member.wipe()
        subprocess.run([*kvctl, "restore", snapshot, "--data-dir", member.data_dir], check=True)
        monkeypatch.setenv("ETCD_ROOT_PASSWORD", "s3cret")
        member.start()
        assert first_answer_to_a_put(member) == 400
