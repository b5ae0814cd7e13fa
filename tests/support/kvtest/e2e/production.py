"""The manifest for production, and the commands of its guide."""

import json
import shlex
from pathlib import Path

import yaml
from kvtest.documents import ROOT
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, run
from kvtest.e2e.s3 import ACCESS_KEY, SECRET_KEY
from kvtest.e2e.standard_checks import assert_kubernetes_agrees
from kvtest.helm import guide_blocks
from kvtest.plugin import Plugin
from kvtools.stores import Key

_TIMEOUT_S = 600


def install_production(
    kubernetes: Kubernetes, bucket: JsonObject, folder: Path, checkout: Path = ROOT, **storage: str
) -> None:
    """Follow the guide, with another bucket."""
    cluster, user = yaml.safe_load_all((checkout / "docs/examples/production.yaml").read_text())
    place = {name: bucket[name] for name in ("bucket", "endpoint", "region", "addressingStyle")}
    cluster["spec"]["backup"]["target"]["s3"] |= place
    cluster["spec"]["storage"] |= storage
    (folder / "production.yaml").write_text(yaml.safe_dump_all([cluster, user]))
    (folder / "backup.key").write_text(Key.generate().text)
    script = (
        "".join(block for block in guide_blocks("production.md", "sh") if block != drill_commands())
        .replace("age-keygen -o backup.key", f"cd {shlex.quote(str(folder))}")
        .replace("_ID=...", f"_ID={ACCESS_KEY}")
        .replace("_KEY=...", f"_KEY={SECRET_KEY}")
        .replace("kubectl ", f"kubectl -n {kubernetes.namespace} ")
    )
    run(("bash", "-ec", script), timeout_s=_TIMEOUT_S)
    assert_kubernetes_agrees(kubernetes, "prod")


def backup_target(cluster: Cluster) -> JsonObject:
    return cluster.resource()["spec"]["backup"]["target"]


def plugin_in(kubernetes: Kubernetes, folder: Path, checkout: Path = ROOT) -> Plugin:
    """`kubectl kv`, with this namespace as its default."""
    config = json.loads(kubernetes.kubectl("config", "view", "--minify", "--flatten", "-o", "json"))
    config["contexts"][0]["context"]["namespace"] = kubernetes.namespace
    (folder / "kubeconfig").write_text(json.dumps(config))
    return Plugin(folder, folder / "kubeconfig", checkout)


def drill_commands() -> str:
    return next(block for block in guide_blocks("production.md", "sh") if "restore drill" in block)
