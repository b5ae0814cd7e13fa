"""Compose accepts compose.yaml. tests/system/containers runs it with Docker."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from kvtest.documents import ROOT
from release.tools import run

pytestmark = pytest.mark.outside


def test_members_keep_their_data_and_ports_are_published_on_loopback_only(need: Callable[[str], str]) -> None:
    services = json.loads(run(need("docker-compose"), "config", "--format=json", cwd=ROOT))["services"]
    assert {port["host_ip"] for service in services.values() for port in service["ports"]} == {"127.0.0.1"}
    del services["console"]
    assert len(services) == 3
    for service in services.values():
        assert service["ports"][0]["target"] == 2379
        (volume,) = service["volumes"]
        assert Path(service["environment"]["ETCD_DATA_DIR"]).is_relative_to(volume["target"])
