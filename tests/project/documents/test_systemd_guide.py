"""The certificates, settings, unit and users of the guide to systemd make a protected cluster."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from kvtest.commands import call_kvctl
from kvtest.documents import ROOT
from kvtest.helm import guide_blocks
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S

pytestmark = [pytest.mark.nightly, pytest.mark.outside, pytest.mark.fresh_processes]


def test_each_reader_gets_other_passwords(tmp_path: Path) -> None:
    passwords = set()
    for folder in tmp_path / "one", tmp_path / "other":
        folder.mkdir()
        subprocess.run(["bash", "-ec", guide_blocks("run-members.md", "bash")[0]], cwd=folder, check=True)
        passwords |= {(folder / name).read_text() for name in ("m1/root-password", "shop-password")}
    assert len(passwords) == 4


def test_the_guide_works(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request) -> None:
    certificates, users = guide_blocks("run-members.md", "bash")
    settings = guide_blocks("run-members.md", "ini")[0].splitlines()
    unit = (ROOT / "docs/examples/kvnode.service").read_text()
    start = re.search(r"ExecStart=(.*)", unit)[1].replace("/opt/kvcluster", sys.prefix)
    (tmp_path / "members").mkdir()
    cluster = ClusterProcesses(tmp_path / "members", 3)
    request.addfinalizer(cluster.stop)
    monkeypatch.chdir(tmp_path)

    def localized(text: str) -> str:
        for number, member in enumerate(cluster, 1):
            text = text.replace(f"10.0.0.{number}:2379", member.client_url.removeprefix("http://"))
            text = text.replace(f"10.0.0.{number}:2380", member.peer_url.removeprefix("http://"))
        return text.replace("10.0.0.$n", "127.0.0.1")

    subprocess.run(["bash", "-euo", "pipefail", "-c", localized(certificates)], check=True)
    for number, member in enumerate(cluster, 1):
        own = [re.sub(r"(=m|10\.0\.0\.)1", rf"\g<1>{number}", line) for line in settings[:5]]
        text = localized(" ".join([*own, *settings[5:], start]))
        text = text.replace("/etc/kvnode", f"{tmp_path}/m{number}")
        member.command = ("env", *text.replace("/var/lib/kvnode", str(member.data_dir)).split())
        member.flags = {"listen-metrics-urls": member.flags["listen-metrics-urls"]}
        member.start()
    for member in cluster:
        member.wait_ready()

    def kvctl(*arguments: str):
        return call_kvctl([], f"--dial-timeout={DEADLINE_S}s", f"--command-timeout={DEADLINE_S}s", *arguments)

    monkeypatch.setenv("PATH", f"{sys.prefix}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("KVCTL_COMMAND_TIMEOUT", f"{DEADLINE_S}s")
    subprocess.run(["bash", "-eu", "-c", localized(users)], check=True)
    monkeypatch.setenv("KVCTL_ENDPOINTS", localized("https://10.0.0.1:2379"))
    monkeypatch.setenv("KVCTL_CACERT", "ca.crt")
    monkeypatch.setenv("KVCTL_USER", f"shop:{Path('shop-password').read_text().strip()}")
    assert kvctl("get", "/shop/open").text == "/shop/open\nyes\n"
    assert "permission denied" in kvctl("put", "/other", "1").error_text
    monkeypatch.delenv("KVCTL_USER")
    assert "user name is empty" in kvctl("get", "/shop/open").error_text
