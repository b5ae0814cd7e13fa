"""The members of compose.yaml form a cluster. They run as processes, with this machine's paths and ports."""

import contextlib
import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

import pytest
from kvtest.documents import ROOT
from kvtest.ports import free_port
from kvtest.processes import wait_until
from release.tools import run

BIN = Path(sys.executable).parent
PATIENT = ("--dial-timeout=60s", "--command-timeout=60s")


@pytest.fixture
def services(need: Callable[[str], str]) -> dict:
    return json.loads(run(need("docker-compose"), "config", "--format=json", cwd=ROOT))["services"]


def test_three_members_keep_their_data_and_are_published_on_loopback_only(services: dict) -> None:
    assert len(services) == 3
    for service in services.values():
        assert [(port["host_ip"], port["target"]) for port in service["ports"]] == [("127.0.0.1", 2379)]
        (volume,) = service["volumes"]
        assert Path(service["environment"]["ETCD_DATA_DIR"]).is_relative_to(volume["target"])


@pytest.mark.nightly
def test_the_commands_and_health_checks_work(services: dict, tmp_path: Path) -> None:
    ports = defaultdict[tuple[str, str], int](free_port)

    def on_this_machine(text: str, name: str) -> str:
        text = text.replace("0.0.0.0", name).replace("/var/lib/kvnode", str(tmp_path / name))
        return re.sub(r"//(\w+):(\d+)", lambda old: f"//127.0.0.1:{ports[old[1], old[2]]}", text)

    with contextlib.ExitStack() as stack:
        for name, service in services.items():
            settings = {key: on_this_machine(value, name) for key, value in service["environment"].items()}
            flags = [on_this_machine(word, name) for word in service["command"]]
            member = stack.enter_context(
                subprocess.Popen([BIN / "kvnode", *flags], env=os.environ | settings)
            )
            stack.callback(member.kill)

        for name, service in services.items():
            _, program, *arguments = service["healthcheck"]["test"]
            endpoint = f"127.0.0.1:{ports[name, '2379']}"
            # A health check sees the member's variables too.
            settings = os.environ | service["environment"] | {"ETCDCTL_ENDPOINTS": endpoint}
            wait_until(
                lambda command=(BIN / program, *arguments), env=settings: (
                    subprocess.call(command, env=env) == 0
                ),
                what=f"{name} is healthy",
                timeout_s=200,
            )
        members = run(BIN / "kvctl", f"--endpoints={endpoint}", *PATIENT, "member", "list")
        assert len(members.splitlines()) == 3
