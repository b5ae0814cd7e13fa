"""The manifest for production, and the commands of its guide."""

import shlex
from pathlib import Path

import yaml
from kvtest.documents import ROOT
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, run
from kvtest.e2e.s3 import ACCESS_KEY, SECRET_KEY
from kvtest.helm import guide_blocks
from kvtools.stores import Key

_TIMEOUT_S = 600


def install_production(kubernetes: Kubernetes, bucket: JsonObject, folder: Path, **storage: str) -> None:
    """Follow the guide, with another bucket."""
    cluster, user = yaml.safe_load_all((ROOT / "docs/examples/production.yaml").read_text())
    place = {name: bucket[name] for name in ("bucket", "endpoint", "region", "addressingStyle")}
    cluster["spec"]["backup"]["target"]["s3"] |= place
    cluster["spec"]["storage"] |= storage
    version = kubernetes.get("crd", "kvusers.kvcluster.dev")["spec"]["versions"][-1]
    if "prefix" not in version["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]:
        del user["spec"]["prefix"]  # up to 0.7.0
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


def drill_commands() -> str:
    return next(block for block in guide_blocks("production.md", "sh") if "restore drill" in block)
