"""A node image for kind, and the images of its control plane, from Debian's and conda-forge's packages."""

import shutil
from pathlib import Path

from kubelab import binaries, docker, images, layout, sysctls
from kubelab.shell import run

VERSION = layout.KUBERNETES_VERSION
NODE_IMAGE = f"localhost/lab-kind-node:{VERSION}"

_SYSTEM = docker.HOME / "node-system"
_SOURCES = layout.SOURCES / "kind"
_PACKAGES = ("containerd", "runc", "containernetworking-plugins", "iptables", "iproute2", "conntrack")
_COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")


def build() -> None:
    binaries.install_packaged()
    docker.build()
    docker.extend_base_system(_SYSTEM, *_PACKAGES)


def make_images(folder: Path, *more: str, has_dns: bool) -> None:
    """Build the node image. Write the images that a node imports when it starts into ``folder``."""
    docker.import_folder(_SYSTEM, "localhost/lab-node-system:1")
    context = docker.HOME / "kind-context"
    shutil.copytree(_SOURCES, context, dirs_exist_ok=True)
    shutil.copy2(images.BUSYBOX, context)
    if has_dns:
        shutil.copy2(layout.BIN / "coredns", context)
    (context / "cover-sysctls").write_text(sysctls.covering_script(Path("/run/sysctls")))
    (context / "version").write_text(f"v{VERSION}\n")

    def make(target: str, tag: str, *options: str) -> str:
        programs = f"--build-context=kubernetes={layout.KUBERNETES}"
        run("docker", "build", programs, f"--target={target}", f"--tag={tag}", *options, context)
        return tag

    make("node", NODE_IMAGE)
    listing = ("images", "list", f"--kubernetes-version=v{VERSION}", "--image-repository=localhost")
    tags = [make("pause", layout.PAUSE_IMAGE), *more]
    for tag in run(layout.KUBERNETES / "kubeadm", "config", *listing).split():
        name = tag.removeprefix("localhost/").partition(":")[0]
        if name in _COMPONENTS:
            tags.append(make("component", tag, f"--build-arg=PROGRAM={name}"))
        elif name == "pause" or (name == "coredns" and has_dns):
            tags.append(make(name, tag))
    run("docker", "save", "--output", folder / "images.tar", *tags)
