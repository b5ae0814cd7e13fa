"""The tutorial for Kubernetes, and the README. The fixture ``release`` has run the first step."""

from kvtest.e2e.kubernetes import Kubernetes
from kvtest.e2e.standard_checks import assert_kubernetes_agrees
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.tutorial import steps


def test_the_commands_print_what_the_page_shows(workload: Kubernetes, timeline: Timeline):
    namespace = f"{workload.namespace}-tutorial"
    workload.kubectl("delete", "namespace", namespace, "--ignore-not-found", timeout_s=200)
    workload.kubectl("create", "namespace", namespace)
    _, create, *rest = steps()
    readme = [step for step in steps("README.md") if step.commands.startswith("kubectl")]
    # The README's query comes late, because its write would change the snapshot's revision.
    status, query = readme
    try:
        for step in (create, status, *rest[:-1], query, rest[-1]):
            with timeline.step(f"tutorial: {step.commands.splitlines()[0][:50]}"):
                step.check(f'kubectl() {{ command kubectl -n {namespace} "$@"; }}', namespace)
            if step is create:
                assert_kubernetes_agrees(Kubernetes(namespace=namespace), "demo")
        assert not Kubernetes(namespace=namespace).list("pvc")
    finally:
        workload.kubectl("delete", "namespace", namespace, "--wait=false")
