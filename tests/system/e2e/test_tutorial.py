"""The README, and the tutorial that continues it. The fixture ``release`` has installed the operator."""

import pytest
from kvtest.e2e.kubernetes import CommandFailedError, Kubernetes
from kvtest.e2e.standard_checks import assert_kubernetes_agrees
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.tutorial import in_namespace, readme_steps, steps

STRANGER = """
import kvclient

tls = kvclient.TlsConfig(ca_file="/etc/kvcluster/client/ca.crt")
service = open("/etc/kvcluster/client/endpoints").read()
for endpoint in (service, service.replace("demo.", "demo-0.demo-peers.")):
    with kvclient.Client([endpoint], tls=tls) as client:
        for call in (lambda: client.get("/app/hello"), lambda: client.put("/app/hello", "mine")):
            try:
                print(call())
            except kvclient.KvClientError as error:
                print(error)
"""
"""A client that trusts the CA, but has no login. It tries the Service and a member."""


def test_the_commands_print_what_the_pages_show(workload: Kubernetes, timeline: Timeline):
    kubernetes = Kubernetes(namespace=f"{workload.namespace}-tutorial")
    namespace = kubernetes.namespace
    workload.kubectl("delete", "namespace", namespace, "--ignore-not-found", timeout_s=200)
    workload.kubectl("create", "namespace", namespace)
    _, create, query = readme_steps()
    try:
        for step in (create, query, *steps()):
            with timeline.step(f"tutorial: {step.commands.splitlines()[0][:50]}"):
                step.check(in_namespace(namespace), namespace)
            if step is query:
                assert_kubernetes_agrees(kubernetes, "demo")
                assert_strangers_are_refused(kubernetes)
        assert not kubernetes.list("pvc")
        assert not kubernetes.find("secret", "demo-root")
    finally:
        workload.kubectl("delete", "namespace", namespace, "--wait=false")


def assert_strangers_are_refused(kubernetes: Kubernetes) -> None:
    with pytest.raises(CommandFailedError, match="permission denied"):
        kubernetes.execute("app", "kvctl", "get", "/other")
    assert kubernetes.execute("app", "python", "-c", STRANGER).count("user name is empty") == 4
