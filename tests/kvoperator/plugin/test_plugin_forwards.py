"""Which addresses go through a port-forward, and when one counts as dead."""

import contextlib
import socket
from contextlib import closing

import pytest
from kvoperator.model.readers import reader_host
from kvoperator.plugin import forwards as module
from kvoperator.plugin.forwards import Forwards, OnlyMembers
from kvoperator.plugin.kubectl import Kubectl
from kvtest.waiting import DEADLINE_S, wait_until


def test_only_the_clusters_own_readers_get_a_forward() -> None:
    hosts = [reader_host("demo", namespace, ordinal) for namespace in ("apps", "other") for ordinal in (0, 1)]
    with closing(Forwards(Kubectl(), "demo", "apps")) as forwards:
        first, second, *foreign = (forwards.local_address(f"{host}:2379") for host in hosts)
    assert len({first, second, None}) == 3
    assert foreign == [None, None]


@pytest.mark.parametrize("carries_data", [True, False])
def test_a_forward_that_carries_data_outlives_a_dial_that_gives_up(monkeypatch, carries_data: bool) -> None:
    now_s, verdicts = [0.0], []
    monkeypatch.setattr(module, "time", type("Clock", (), {"monotonic": lambda: now_s[0]}))
    relay = module._Forward._relay
    monkeypatch.setattr(module._Forward, "_relay", lambda *args: verdicts.append(relay(*args)) or True)
    with socket.create_server(("127.0.0.1", 0)) as far:
        far.settimeout(DEADLINE_S)
        script = f"echo Forwarding from 127.0.0.1:{far.getsockname()[1]}; exec sleep {DEADLINE_S:.0f}"
        monkeypatch.setattr(Kubectl, "command", lambda *_: ["sh", "-c", script])
        with closing(module._Forward(Kubectl(), "demo-0")) as forward:
            near = "127.0.0.1", int(forward.address.rpartition(":")[2])
            with (
                socket.create_connection(near, DEADLINE_S) as download,
                far.accept()[0] as member,
                socket.create_connection(near) as dial,
                far.accept()[0],
            ):
                now_s[0] += 5
                if carries_data:
                    member.sendall(b"x")
                    assert download.recv(1) == b"x"
                dial.close()
                assert wait_until(lambda: verdicts) == [carries_data]


def test_an_advertised_address_outside_the_cluster_leads_nowhere() -> None:
    with contextlib.ExitStack() as stack:
        forwards = Forwards(Kubectl(), "demo", "apps")
        stack.callback(forwards.close)
        tunnel = OnlyMembers(forwards, stack)
        member = "demo-0.demo-peers.apps.svc:2379"
        assert tunnel.local_address(member) == forwards.local_address(member)
        other = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        target = f"127.0.0.1:{other.getsockname()[1]}"
        host, _, port = tunnel.local_address(target).partition(":")
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((host, int(port)))
        assert tunnel.failure(target) == "that is not the address of a pod of this cluster"
