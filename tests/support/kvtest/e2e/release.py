"""The helm release of the operator."""

import json
import os
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually, run

CHART = Path(__file__).resolve().parents[4] / "charts" / "kvcluster"
NAME = "kvcluster"
OPERATOR_SELECTOR = "app.kubernetes.io/name=kvoperator"
LEASE = "kvcluster"
SECOND = "kvcluster-second"


def build_image(lab: str, source: Path, target: str) -> str:
    """Build an uncompiled image of an unpacked release, outside the lab's network. Return its name."""
    image = f"localhost/kvcluster-{target}:{source.name}"
    build = (lab, "image", str(source), image, "--target", target, "--build-arg", "CC=none")
    run(("nsenter", "--target", os.environ["E2E_RUNNER_PID"], "--net", "--mount", *build), timeout_s=1800)
    return image


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    kubernetes: Kubernetes
    operator_image: str
    node_image: str
    chart: Path = CHART

    def install(self, *settings: str) -> None:
        """Install or upgrade the release. ``settings`` have the form of helm's ``--set``."""
        values = []
        for field, image in (("image", self.operator_image), ("defaultImage", self.node_image)):
            repository, _, tag = image.rpartition(":")
            values += [f"{field}.repository={repository}", f"{field}.tag={tag}"]
        options = [word for value in (*values, *settings) for word in ("--set", value)]
        self._helm("upgrade", "--install", NAME, str(self.chart), "--wait", "--timeout", "120s", *options)
        self.wait_rolled_out()  # helm doesn't wait for the last old operator to stop acting

    def watches_all_namespaces(self) -> bool:
        return bool(self.kubernetes.list("clusterrole", "app.kubernetes.io/part-of=kvcluster"))

    def test(self) -> None:
        """Run the chart's own test."""
        self._helm("test", NAME, "--timeout", "60s")

    def uninstall(self) -> None:
        self._helm("uninstall", NAME, "--ignore-not-found", "--wait")

    def remove(self) -> None:
        """Uninstall, and leave nothing for the next operator to take over."""
        self.uninstall()
        eventually("no operator runs", lambda: not self.kubernetes.list("pods", OPERATOR_SELECTOR), 120)
        self.kubernetes.kubectl("delete", "lease", LEASE, "--ignore-not-found")

    def take_crds_from(self, manager: str) -> None:
        """The CRDs outlast a test, and Helm 4 won't change fields that another manager has applied too."""
        kind = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
        apply = ("apply", "--server-side", f"--field-manager={manager}", "-f", "-")
        for path in sorted(CHART.parents[1].glob("crds/*.yaml")):
            self.kubernetes.kubectl(*apply, stdin=json.dumps(kind | {"metadata": {"name": path.stem}}))

    def upgrade(self, *settings: str) -> None:
        former = self.holder()
        self.install(*settings)
        eventually("a new operator leads", lambda: self.is_led() and self.holder() != former, 120)

    def roll_back(self) -> None:
        former = self.holder()
        self._helm("rollback", NAME, "--wait", "--timeout", "120s")
        self.wait_rolled_out()
        eventually("a new operator leads", lambda: self.is_led() and self.holder() != former, 120)

    def operators(self) -> list[str]:
        """Return the names of the operator pods, except those that are being deleted."""
        pods = self.kubernetes.list("pods", OPERATOR_SELECTOR)
        return [pod["metadata"]["name"] for pod in pods if "deletionTimestamp" not in pod["metadata"]]

    def holder(self) -> str:
        """Return the name of the pod that holds the operators' Lease, or an empty string."""
        identity = self.kubernetes.get("lease", LEASE)["spec"].get("holderIdentity") or ""
        return next((name for name in self.operators() if identity.startswith(name)), "")

    def is_led(self) -> bool:
        """Whether the Lease was renewed recently, as an operator does every 2 s. All pods share one clock."""
        spec = self.kubernetes.get("lease", LEASE)["spec"]
        if not spec.get("holderIdentity"):
            return False
        age = datetime.now(UTC) - datetime.fromisoformat(spec["renewTime"])
        return age < timedelta(seconds=5)

    def kill_operators(self, *names: str) -> None:
        self.kubernetes.kubectl("delete", "pod", *names, "--grace-period=0", "--force")

    def start_second(self) -> None:
        """Start another operator with its own Lease, so that two operators act at the same time."""
        rules = [
            {
                "apiGroups": ["coordination.k8s.io"],
                "resources": ["leases"],
                "resourceNames": [SECOND],
                "verbs": ["get", "update"],
            }
        ]
        role: JsonObject = {
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": "Role",
            "metadata": {"name": SECOND},
            "rules": rules,
        }
        first = self.kubernetes.get("deployment", NAME)
        spec = first["spec"]
        template = spec["template"]
        account = template["spec"]["serviceAccountName"]
        binding: JsonObject = {
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": "RoleBinding",
            "metadata": {"name": SECOND},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": SECOND},
            "subjects": [{"kind": "ServiceAccount", "name": account, "namespace": self.kubernetes.namespace}],
        }
        labels = {"app.kubernetes.io/name": SECOND}
        template["metadata"] = {"labels": labels}
        container = template["spec"]["containers"][0]
        container["env"] = [one for one in container["env"] if one["name"] != "KVOPERATOR_LEASE_NAME"]
        container["env"].append({"name": "KVOPERATOR_LEASE_NAME", "value": SECOND})
        second: JsonObject = {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": SECOND},
            "spec": {"replicas": 1, "selector": {"matchLabels": labels}, "template": template},
        }
        self.kubernetes.apply(role, binding, second)
        self.kubernetes.kubectl("rollout", "status", f"deployment/{SECOND}", "--timeout=60s", timeout_s=70)
        eventually(
            "the second operator holds its own Lease",
            lambda: (self.kubernetes.find("lease", SECOND) or {}).get("spec", {}).get("holderIdentity"),
            30,
        )

    def stop_second(self) -> None:
        self.kubernetes.kubectl(
            "delete", f"deployment/{SECOND}", f"role/{SECOND}", f"rolebinding/{SECOND}", "--ignore-not-found"
        )

    def restart(self) -> None:
        """Replace all operator pods, as an upgrade does."""
        self.kubernetes.kubectl("rollout", "restart", f"deployment/{NAME}")
        self.wait_rolled_out()

    def logs(self) -> str:
        """Return the logs of the present operators. One that an upgrade stops may have lost its rights."""
        return "".join(self.kubernetes.kubectl("logs", name) for name in self.operators())

    def wait_rolled_out(self) -> None:
        self.kubernetes.kubectl("rollout", "status", f"deployment/{NAME}", "--timeout=180s", timeout_s=190)

    def _helm(self, *arguments: str) -> None:
        run(("helm", *arguments, "--namespace", self.kubernetes.namespace), timeout_s=150)
