"""The lab's files, addresses and versions.

All files are below one directory, ``KUBE_DIR``. Programs and images take long to build, and are
kept between runs. ``up`` creates ``state``, and ``down`` removes it.
"""

import os
import re
from pathlib import Path
from typing import NamedTuple

SOURCES = Path(__file__).resolve().parent.parent

ROOT = Path(os.environ.get("KUBE_DIR", "/var/tmp/kube"))
BIN = ROOT / "bin"
IMAGES = ROOT / "images"
STATE = ROOT / "state"
PKI = STATE / "pki"
LOGS = STATE / "log"
PIDS = STATE / "run"
NODES = STATE / "nodes"
VOLUMES = STATE / "volumes"
ADMIN_KUBECONFIG = STATE / "admin.kubeconfig"
POD_DELAYS = STATE / "pod-delays"
RUNNING_VERSION = STATE / "version"
HAS_FIREWALL = STATE / "has-firewall"
"""This file exists if the nodes enforce NetworkPolicies."""
#: Exists if the kernel has loaded br_netfilter.
BRIDGE_FILTER = Path("/proc/sys/net/bridge")

KUBERNETES_VERSIONS = ("1.29.4", "1.30.3", "1.31.4", "1.32.3", "1.33.4", "1.34.3")
"""Each minor version, from the oldest that the charts allow to the newest that conda-forge has."""
HELM_VERSIONS = ("3.19.0", "4.2.0")
COREDNS_VERSION = "1.8.4"


def packaged(name: str, version: str) -> Path:
    """The folder with the programs of `kubernetes`, `helm` or `coredns`. `BIN` links to the newest."""
    return ROOT / "conda" / f"{name}-{version}" / "bin"


def _chosen(variable: str, versions: tuple[str, ...]) -> str:
    """The version that a variable names: `oldest`, or one that conda-forge has. By default, the newest."""
    wanted = os.environ.get(variable) or versions[-1]
    return versions[0] if wanted == "oldest" else wanted


KUBERNETES_VERSION = _chosen("KUBE_VERSION", KUBERNETES_VERSIONS)
KUBERNETES = packaged("kubernetes", KUBERNETES_VERSION)
HELM_VERSION = _chosen("HELM_VERSION", HELM_VERSIONS)
PROMETHEUS = "prometheus=2.34.0"
PROVISIONER = "github.com/rancher/local-path-provisioner@v0.0.30"
_PYTHON = ("python3-pip",)
_COMPILER = ("g++", "python3-dev")


class BaseImage(NamedTuple):
    """A Debian image with everything that the project's Dockerfile expects of its base image."""

    argument: str
    tag: str
    python: str
    suite: str
    files: Path
    packages: tuple[str, ...]


def base_images(dockerfile: Path = SOURCES.parents[2] / "Dockerfile") -> list[BaseImage]:
    """Return what stands in for a Dockerfile's base images: the same Debian, whose Python they also have."""
    named = re.findall(r"^ARG (BASE|BUILD)_IMAGE=python:([\d.]+)\S*-(\w+)$", dockerfile.read_text(), re.M)
    return [
        BaseImage(
            f"{kind}_IMAGE",
            f"localhost/debian-python-{kind.lower()}:{suite}",
            python,
            suite,
            ROOT / f"{kind.lower()}-{suite}",
            (*_PYTHON, *(_COMPILER if kind == "BUILD" else ())),
        )
        for kind, python, suite in named
    ]


PAUSE_IMAGE = "localhost/pause:1"
BUSYBOX_IMAGE = "localhost/busybox:1"

CONTROL_NETNS = "kube"
"""Network namespace of the control plane. It also contains the bridge that connects the nodes."""

CONTROL_ADDRESS = "10.99.0.1"
API_SERVER = f"https://{CONTROL_ADDRESS}:6443"
SERVICE_CIDR = "10.96.0.0/16"
POD_CIDR = "10.244.0.0/16"
API_SERVICE_ADDRESS = "10.96.0.1"
DNS_SERVICE_ADDRESS = "10.96.0.10"


def node_address(index: int) -> str:
    """Return the address of a node. Nodes are counted from 1."""
    return f"10.99.0.{10 + index}"


def node_pod_cidr(index: int) -> str:
    return f"10.244.{index}.0/24"


def node_names() -> list[str]:
    """Return the names of the nodes of the running lab, in order."""
    return sorted(path.name for path in NODES.glob("node-*"))


def node_index(name: str) -> int:
    return int(name.removeprefix("node-"))
