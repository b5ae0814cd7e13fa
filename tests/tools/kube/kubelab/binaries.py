"""``kube build``: fetch the lab's programs from conda-forge and Debian, and compile the few that neither has.

Files that exist are not built again, so a second build takes no time. A second build that starts during the
first one waits for it.
"""

import shutil
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kubelab import layout
from kubelab.debian import make_system
from kubelab.shell import LabError, locked, run, say, succeeds

DEBIAN_PACKAGES = (
    "buildah",
    "busybox-static",
    "conntrack",
    "containerd",
    "containernetworking-plugins",
    "debootstrap",
    "iproute2",
    "ipset",
    "iptables",
    "openssl",
    "python3-pip",
    "python3-venv",
    "runc",
)
CONDA_PACKAGES = {
    "kubernetes": ("kubernetes-server", "kubernetes-node", "kubernetes-client"),
    "helm": ("kubernetes-helm",),
    "coredns": ("coredns",),
}
#: Without optimisation and debug data, the compiler needs much less time.
QUICK_BUILD = "-gcflags=all=-N -l -dwarf=false"
_PROMETHEUS_OPERATOR = "github.com/prometheus-operator/prometheus-operator"
ETCD_PROGRAMS = (
    "go.etcd.io/etcd/server/v3",
    "go.etcd.io/etcd/etcdctl/v3",
    "go.etcd.io/etcd/etcdutl/v3",
    "go.etcd.io/etcd/v3/tools/benchmark",
)
FIREWALL_PROGRAMS = {"firewall": "./firewall"}
MONITORING_PROGRAMS = {
    "prometheus-operator": f"{_PROMETHEUS_OPERATOR}/cmd/operator",
    "prometheus-config-reloader": f"{_PROMETHEUS_OPERATOR}/cmd/prometheus-config-reloader",
    "kube-state-metrics": "k8s.io/kube-state-metrics/v2",
}
FLUX_PROGRAMS = {
    f"{kind}-controller": f"github.com/fluxcd/{kind}-controller" for kind in ("source", "kustomize", "helm")
}


def missing_packages() -> list[str]:
    """Return the Debian packages that the lab needs and this machine lacks."""
    if shutil.which("dpkg") is None:
        raise LabError("the lab needs Debian or Ubuntu; or name a Kubernetes that runs: KUBECONFIG=...")
    return [package for package in DEBIAN_PACKAGES if not succeeds("dpkg", "-s", package)]


def build() -> None:
    missing = missing_packages()
    if missing:
        raise LabError(f"packages are missing; this installs them: apt-get install {' '.join(missing)}")
    with locked("build"), ThreadPoolExecutor() as pool:
        jobs = [pool.submit(job) for job in (install_packaged, _build_etcd, _build_provisioner)]
        jobs += [pool.submit(make_system, one.files, one.suite, one.packages) for one in layout.base_images()]
        for job in jobs:
            job.result()


def install_packaged() -> None:
    """Fetch CoreDNS, and the oldest, the newest and the chosen version of Kubernetes and helm."""
    for name, chosen, known in (
        ("kubernetes", layout.KUBERNETES_VERSION, layout.KUBERNETES_VERSIONS),
        ("helm", layout.HELM_VERSION, layout.HELM_VERSIONS),
        ("coredns", layout.COREDNS_VERSION, (layout.COREDNS_VERSION,)),
    ):
        for version in (chosen, known[0], known[-1]):
            _install_version(name, version)
        layout.BIN.mkdir(exist_ok=True)
        for program in layout.packaged(name, known[-1]).iterdir():
            if (link := layout.BIN / program.name).resolve() != program.resolve():
                link.unlink(missing_ok=True)
                link.symlink_to(program)


def build_all_versions() -> None:
    """Fetch each minor version of Kubernetes. Only nightly tests need those between the two ends."""
    with locked("build"):
        for version in layout.KUBERNETES_VERSIONS:
            _install_version("kubernetes", version)


def _install_version(name: str, version: str) -> None:
    prefix = layout.packaged(name, version).parent
    if not (installed := prefix / "installed").exists():
        _install_from_conda(prefix, *(f"{package}={version}" for package in CONDA_PACKAGES[name]))
        installed.touch()


def _install_from_conda(prefix: Path, *packages: str) -> None:
    if shutil.which("micromamba") is None:
        raise LabError(f"micromamba is missing; the lab needs it to fetch {packages[0]} from conda-forge")
    say(f"fetching {' '.join(packages)}")
    shutil.rmtree(prefix, ignore_errors=True)
    run(
        "micromamba",
        "create",
        "--yes",
        "--no-deps",
        "--prefix",
        prefix,
        "--channel",
        "conda-forge",
        *packages,
    )
    layout.BIN.mkdir(exist_ok=True)


def build_etcd() -> None:
    """Build the etcd server and its tools, which need nothing but Go."""
    with locked("build"):
        _build_etcd()


def build_cert_manager() -> None:
    """Build cert-manager's controllers and fetch its CRDs. Only a nightly test needs them."""
    with locked("build"):
        if (layout.BIN / "cert-manager").exists():
            return
        say("compiling cert-manager (minutes, once)")
        sources, go = layout.SOURCES / "cert-manager", _go_environment()
        _save_crds("cert-manager", sources, "github.com/cert-manager/cert-manager", "deploy/crds")
        program = layout.BIN / "cert-manager"
        run("go", "build", "-trimpath", "-ldflags", "-s -w", "-o", program, ".", cwd=sources, env=go)


def build_firewall() -> None:
    """Build the program that enforces NetworkPolicies. Only the nightly tests need it."""
    _build_programs("platform", FIREWALL_PROGRAMS)


def build_monitoring() -> None:
    """Build the Prometheus operator and kube-state-metrics, and fetch Prometheus and the CRDs."""
    # Debian's Prometheus can't discover pods.
    if not (prometheus := layout.BIN / "prometheus-for-kubernetes").exists():
        _install_from_conda(layout.ROOT / "prometheus", layout.PROMETHEUS)
        prometheus.unlink(missing_ok=True)
        prometheus.symlink_to(layout.ROOT / "prometheus/bin/prometheus")
    _build_programs("platform", MONITORING_PROGRAMS)
    crds = "example/prometheus-operator-crd"
    _save_crds("prometheus-operator", layout.SOURCES / "platform", _PROMETHEUS_OPERATOR, crds)


def build_flux() -> None:
    """Build Flux's controllers and fetch their CRDs. Only a nightly test needs them."""
    _build_programs("flux", FLUX_PROGRAMS)
    for name, module in FLUX_PROGRAMS.items():
        _save_crds(name, layout.SOURCES / "flux", module, "config/crd/bases")


def _build_programs(folder: str, packages: Mapping[str, str]) -> None:
    with locked(folder):
        for name, package in packages.items():
            if not (layout.BIN / name).exists():
                say(f"compiling {name} (minutes, once)")
                flags = (QUICK_BUILD, "-ldflags", "-s -w", "-o", layout.BIN / name)
                run("go", "build", *flags, package, cwd=layout.SOURCES / folder, env=_go_environment())


def _save_crds(name: str, sources: Path, module: str, folder: str) -> None:
    go = _go_environment()
    run("go", "mod", "download", module, cwd=sources, env=go)
    top = Path(run("go", "list", "-m", "-f", "{{.Dir}}", module, cwd=sources, env=go).strip())
    crds = (path.read_text() for path in sorted((top / folder).glob("*.yaml")))
    layout.BIN.mkdir(exist_ok=True)
    (layout.BIN / f"{name}-crds.yaml").write_text("\n---\n".join(crds))


def build_etcd37() -> None:
    """Build the server of etcd 3.7, which needs nothing but Go."""
    program, sources = layout.BIN / "etcd37", layout.SOURCES / "etcd37"
    with locked("build"):
        if not program.exists():
            say("compiling etcd 3.7")
            run("go", "build", "-o", program, ETCD_PROGRAMS[0], cwd=sources, env=_go_environment())


def _build_provisioner() -> None:
    if not (layout.BIN / "local-path-provisioner").exists():
        say("compiling local-path-provisioner")
        run("go", "install", QUICK_BUILD, layout.PROVISIONER, cwd=Path("/"), env=_go_environment())


def _build_etcd() -> None:
    if (layout.BIN / "etcd").exists():
        return
    say("compiling etcd")
    sources = layout.SOURCES / "etcd-tools"
    run("go", "build", "-o", f"{layout.BIN}/", *ETCD_PROGRAMS, cwd=sources, env=_go_environment())
    (layout.BIN / "server").rename(layout.BIN / "etcd")


def _go_environment() -> dict[str, str]:
    return {"CGO_ENABLED": "0", "GOTOOLCHAIN": "auto", "GOBIN": str(layout.BIN)}


def build_newest_api_server() -> None:
    """Build the kube-apiserver that its go.mod names, unless that version is there."""
    sources, go = layout.SOURCES / "newest-api-server", _go_environment()
    program = layout.BIN / "kube-apiserver-newest"
    version = run("go", "list", "-m", "k8s.io/kubernetes", cwd=sources, env=go).split()[-1]
    if not (program.exists() and run(program, "--version").endswith(version)):
        say(f"compiling kube-apiserver {version} (minutes, once)")
        flags = (QUICK_BUILD, "-ldflags", _link_flags(version))
        run("go", "build", *flags, "-o", program, "k8s.io/kubernetes/cmd/kube-apiserver", cwd=sources, env=go)


def _link_flags(version: str) -> str:
    major, minor, *_ = version.removeprefix("v").split(".")
    stamp = {"gitVersion": version, "gitMajor": major, "gitMinor": minor}
    return "-s -w " + " ".join(
        f"-X k8s.io/component-base/version.{key}={text}" for key, text in stamp.items()
    )
