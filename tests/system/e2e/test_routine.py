"""The guide to routine work, with its own commands, while a client writes."""

import pytest
from kvtest.documents import blocks
from kvtest.e2e.kubernetes import run


@pytest.mark.nightly
@pytest.mark.alone  # it drains a node
def test_each_command_of_the_guide_works(settled, writer, faults, timeline):
    workload, members = settled.kubernetes, settled.member_ids()
    printed = ""
    for block in (one for one in blocks("sh") if one.document == "docs/guides/routine.md"):
        with timeline.step(block.text.splitlines()[0][:90]):
            text = block.text.replace("kubectl ", f"kubectl -n {workload.namespace} ")
            printed = run(("bash", "-eo", "pipefail", "-c", text), timeout_s=300)
        if "wait kvcluster/demo --for=condition=Hibernated" not in block.text:
            settled.wait_settled(5, 120)
            writer.assert_writes(timeout_s=60)
    assert printed.split()[-1] == "PASS"
    assert members.items() <= settled.member_ids().items()
    assert "--log-level=debug" in workload.get("pod", "demo-0")["spec"]["containers"][0]["args"]
    writer.assert_nothing_lost()
