"""The README, the tutorial and the guides to users and backups, one after another on the same cluster."""

from pathlib import Path

import pytest
import yaml
from kvtest.e2e.application import Application, own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject, Kubernetes
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.tutorial import Step, in_namespace, readme_steps, steps
from kvtest.helm import guide_blocks

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(1800)]


def follow_users(kubernetes: Kubernetes, image: str) -> None:
    """Without the section on other namespaces, which has another cluster."""
    user, mount, by_certificate = map(yaml.safe_load, guide_blocks("users.md")[:3])
    pod = restricted_pod("shop", image=image, command=["sleep", "infinity"], node=None)
    pod["spec"]["containers"][0] |= mount["containers"][0]
    pod["spec"]["volumes"] = mount["volumes"]
    kubernetes.apply(user, by_certificate, pod)
    kubernetes.kubectl("wait", "pod/shop", "--for=condition=Ready", "--timeout=180s", timeout_s=190)
    for step in steps("docs/guides/users.md"):
        if "billing" not in step.commands:
            Step(step.commands, "...").check(in_namespace(kubernetes.namespace))


def follow_backup(kubernetes: Kubernetes, bucket: JsonObject, folder: Path) -> None:
    patch = yaml.safe_load(guide_blocks("backup.md")[0])
    patch["spec"]["backup"]["target"]["s3"] = bucket
    (folder / "backup.yaml").write_text(yaml.safe_dump(patch))
    _, turn_on, back_up_now, *_ = steps("docs/guides/backup.md")
    for step in (Step(turn_on.commands, "..."), back_up_now):
        step.check(f"cd '{folder}'\n{in_namespace(kubernetes.namespace)}")


@pytest.mark.parametrize("order", ["users-backup", "backup-users"])
def test_the_application_fails_no_call(order: str, release, bucket, timeline, tmp_path: Path):
    with own_namespace(f"e2e-{order}", bucket) as kubernetes, timeline.step(f"first day: {order}") as notes:
        guides = {
            "users": lambda: follow_users(kubernetes, release.node_image),
            "backup": lambda: follow_backup(kubernetes, bucket, tmp_path),
        }
        prelude = in_namespace(kubernetes.namespace)
        for step in readme_steps()[1:]:
            step.check(prelude, kubernetes.namespace)
        application = Application(kubernetes, release.node_image, user="app")
        application.start()
        for step in steps()[:-1]:  # test_tutorial.py compares the output, which these writes would change
            Step(step.commands, "...").check(prelude)
        for guide in order.split("-"):
            guides[guide]()
        demo = Cluster(kubernetes=kubernetes, name="demo")
        demo.wait_settled(5, 120)
        assert demo.schemes("client") == {"https"}
        assert {demo.condition(kind)["status"] for kind in ("AuthenticationReady", "BackupReady")} == {"True"}
        assert application.check(notes)["failed"] == 0
