"""The CRDs outlast a test on Kubernetes, and so does the record of who manages their fields."""

import json

from kvtest.documents import ROOT
from kvtest.e2e.kubernetes import Kubernetes


def give_up_crds(kubernetes: Kubernetes, manager: str) -> None:
    """Leave the CRDs to Helm, which must have applied them. Helm 4 won't change another manager's fields."""
    kind = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    apply = ("apply", "--server-side", f"--field-manager={manager}", "-f", "-")
    for path in sorted(ROOT.glob("crds/*.yaml")):
        kubernetes.kubectl(*apply, stdin=json.dumps(kind | {"metadata": {"name": path.stem}}))
