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
PACKAGED = ROOT / "packaged"
IMAGES = ROOT / "images"
STATE = ROOT / "state"
PKI = STATE / "pki"
LOGS = STATE / "log"
PIDS = STATE / "run"
NODES = STATE / "nodes"
VOLUMES = STATE / "volumes"
ADMIN_KUBECONFIG = STATE / "admin.kubeconfig"
POD_DELAYS = STATE / "pod-delays"
HAS_FIREWALL = STATE / "has-firewall"
#: Exists if the kernel has loaded br_netfilter.
BRIDGE_FILTER = Path("/proc/sys/net/bridge")
"""This file exists if the nodes enforce NetworkPolicies."""

KUBERNETES_VERSION = os.environ.get("KUBE_VERSION", "1.34.3")
"""By default, the newest that conda-forge has. Use another ``KUBE_DIR`` to keep both."""
CONDA_PACKAGES = (
    *(f"kubernetes-{part}={KUBERNETES_VERSION}" for part in ("server", "node", "client")),
    "kubernetes-helm=3.19.0",
    "coredns=1.8.4",
)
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
