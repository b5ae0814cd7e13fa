"""Every chart as a Helm package and as an OCI archive, and the operator's chart rendered as install.yaml."""

import json
import re
import shutil
import tarfile
from pathlib import Path
from typing import Any

import yaml

from release import sources
from release.settings import IMAGES, Release
from release.tools import ROOT, ReleaseError, emptied, program, run, writing

NAMESPACE = "kvcluster-system"
_OWN_REPOSITORY = re.compile(rf"^( +repository: )({'|'.join(IMAGES.values())})\b", re.M)
_HEADER = """\
# The kvcluster operator {version}. To install or upgrade it:
#   kubectl apply --server-side -f install.yaml
# `kubectl delete -f install.yaml` deletes the CRDs too, and with them every KVCluster.
"""


def chart_names() -> list[str]:
    return sorted(path.parent.name for path in ROOT.glob("charts/*/Chart.yaml"))


def build_charts(release: Release) -> None:
    # `make publish` reads the charts' registry from this file, so it must not outlast any of them.
    install = release.dist / "install.yaml"
    install.unlink(missing_ok=True)
    for name in chart_names():
        _write_oci_archive(release, name, _package(release, name))
    text = install_yaml(release.dist / f"kvcluster-{release.version}.tgz", program("helm"))
    with writing(install) as partial:
        partial.write_text(_HEADER.format(version=release.version) + text)


def _package(release: Release, name: str) -> Path:
    """Package a chart whose default images are those in the release's registry."""
    work = sources.copy(emptied(release.work / "chart"), f"charts/{name}")
    copy = work / "charts" / name
    shutil.copy(ROOT / "LICENSE", copy)
    values = copy / "values.yaml"  # edited as text, so that `helm show values` still shows the comments
    values.write_text(
        _OWN_REPOSITORY.sub(lambda old: old[1] + release.repository(old[2]), values.read_text())
    )
    if release.project_url:  # Artifact Hub links to these
        with (copy / "Chart.yaml").open("a") as about:
            yaml.safe_dump({"home": release.project_url, "sources": [release.project_url]}, about)
    run(program("helm"), "package", copy, "--destination", work)
    package = work / f"{name}-{release.version}.tgz"
    if not package.exists():
        raise ReleaseError(
            f"charts/{name}/Chart.yaml must have the name {name} and version {release.version}"
        )
    with writing(release.dist / package.name) as partial:
        shutil.copy(package, partial)
    return package


def _write_oci_archive(release: Release, name: str, package: Path) -> None:
    """Write what ``helm push`` would upload, as an OCI layout."""
    folder = emptied(release.work / "oci")
    shutil.copy(package, folder)
    metadata = yaml.safe_load(run(program("helm"), "show", "chart", package))
    (folder / "config.json").write_text(json.dumps(metadata))
    run(
        *(program("oras"), "push", "--oci-layout", f"layout:{release.version}"),
        "--config=config.json:application/vnd.cncf.helm.config.v1+json",
        f"{package.name}:application/vnd.cncf.helm.chart.content.v1.tar+gzip",
        cwd=folder,
    )
    with writing(release.chart_archive(name)) as partial, tarfile.open(partial, "w") as archive:
        for entry in ("oci-layout", "index.json", "blobs"):
            archive.add(folder / "layout" / entry, entry)


def install_yaml(chart: Path, helm: str) -> str:
    """The chart's objects with its default values. The namespace and the CRDs come first."""
    # Without a cluster, helm assumes a Kubernetes that may be too old for the chart.
    options = ("--namespace", NAMESPACE, "--kube-version=1.34.0", "--no-hooks")
    # This form names no user, which OpenShift would refuse. Elsewhere, the image's own user applies.
    rendered = run(helm, "template", "kvcluster", chart, *options, "--api-versions=security.openshift.io/v1")
    objects = [each for each in yaml.load_all(rendered, Loader=yaml.CSafeLoader) if each]
    objects.sort(key=lambda each: each["kind"] != "CustomResourceDefinition")
    for each in objects:
        _remove_marks_of_helm(each["metadata"])
        if each["kind"] == "Deployment":
            _remove_marks_of_helm(each["spec"]["template"]["metadata"])
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}
    return yaml.dump_all([namespace, *objects], Dumper=yaml.CSafeDumper, sort_keys=False, explicit_start=True)


def _remove_marks_of_helm(metadata: dict[str, Any]) -> None:
    for marks in (metadata.get("labels", {}), metadata.get("annotations", {})):
        for key in ("app.kubernetes.io/managed-by", "helm.sh/chart", "helm.sh/resource-policy"):
            marks.pop(key, None)
