"""A Docker engine in namespaces of its own. It reaches neither a registry nor the machine's Docker.

The lab's base system stands in for both of the Dockerfile's base images. It has no compiler, so members are
not compiled, and it brings the wheels that a build installs.
"""

import hashlib
import os
import re
import shutil
import subprocess
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kubelab import cgroups, layout, sysctls
from kubelab.debian import make_system
from kubelab.shell import LabError, run, say, succeeds, wait

PROJECT = layout.SOURCES.parents[2]
HOME = layout.ROOT / "docker"
PROGRAMS = HOME / "programs"
WHEELS = HOME / "wheels"
BASE = layout.base_images()[0]
SYSTEM = HOME / f"system-{BASE.suite}"
SYSTEM_IMAGE = "localhost/lab-system:1"

#: From Debian 13, because Debian 12 has neither Compose 2 nor kind. They run on both.
_PACKAGES = ("docker.io", "docker-cli", "containerd", "docker-compose", "docker-buildx", "kind")
_CGROUP = "kvcluster-docker"
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def build() -> None:
    """Fetch everything that the engine and its builds need. `kube build` must have run."""
    HOME.mkdir(parents=True, exist_ok=True)
    if not PROGRAMS.exists():
        _fetch_programs()
    _fetch_wheels()
    extend_base_system(SYSTEM, "curl", "wget")


def extend_base_system(folder: Path, *packages: str) -> None:
    """Make a system like the lab's base, with more packages, unless it exists."""
    make_system(folder, BASE.suite, [*BASE.packages, *packages])


def _fetch_programs() -> None:
    say("fetching Docker, Compose and kind")
    work = HOME / "apt"
    shutil.rmtree(work, ignore_errors=True)
    (work / "lists/partial").mkdir(parents=True)
    (work / "status").touch()
    wanted = ("Created-By: Packages", "Label: Debian")
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", *wanted).split()
    if not mirrors:
        raise LabError("apt knows no mirror of Debian; this needs Debian, after `apt-get update`")
    keys = "/usr/share/keyrings/debian-archive-keyring.gpg"
    (work / "sources.list").write_text(f"deb [signed-by={keys}] {mirrors[0]} trixie main\n")
    folders = {
        "Etc::SourceList": "sources.list",
        "Etc::SourceParts": "none",
        "State::Lists": "lists",
        "State::Status": "status",
        "Cache": ".",
    }
    apt = ["apt-get", *(f"-oDir::{name}={work / path}" for name, path in folders.items())]
    run(*apt, "update")
    run(*apt, "download", *_PACKAGES, cwd=work)
    for package in work.glob("*.deb"):
        run("dpkg", "-x", package, work / "files")
    (work / "files").rename(PROGRAMS)
    shutil.rmtree(work)


def _fetch_wheels() -> None:
    locks = [PROJECT / name / "requirements.txt" for name in ("node", "operator")]
    for_build = tomllib.loads((PROJECT / "pyproject.toml").read_text())["build-system"]["requires"]
    mark = (
        WHEELS
        / hashlib.sha256(repr([BASE.python, for_build, *map(Path.read_text, locks)]).encode()).hexdigest()
    )
    if mark.exists():
        return
    say("fetching the images' wheels")
    shutil.rmtree(WHEELS, ignore_errors=True)
    download = (_python_of_images(), "-m", "pip", "download", "--only-binary=:all:")
    for wanted in (for_build, *(("--no-deps", "-r", lock) for lock in locks)):
        run(*download, "--dest", WHEELS, *wanted)
    (WHEELS / "Dockerfile").write_text(
        f"FROM {SYSTEM_IMAGE}\nCOPY *.whl /tmp/wheels/\nENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/tmp/wheels\n"
    )
    mark.touch()


def _python_of_images() -> Path:
    """Whichever version pip is asked for, it chooses dependencies for the one that runs it."""
    prefix = layout.ROOT / f"python-{BASE.python}"
    if not prefix.exists():
        options = ("--yes", "--prefix", prefix, "--channel", "conda-forge")
        run("micromamba", "create", *options, f"python={BASE.python}", "pip")
    return prefix / "bin/python3"


def execute(command: list[str]) -> int:
    """Run a command in the network of a new engine. Only the images and the build cache outlast it."""
    build()
    with _engine() as inside:
        _remove_containers()
        import_folder(SYSTEM, SYSTEM_IMAGE)
        bases = re.findall(r"^ARG \w+_IMAGE=(\S+)", (PROJECT / "Dockerfile").read_text(), re.M)
        run("docker", "build", *(f"--tag={name}" for name in bases), WHEELS)
        try:
            return subprocess.call([*inside, *command])
        finally:
            _remove_containers()


def import_folder(folder: Path, tag: str) -> None:
    if not succeeds("docker", "image", "inspect", tag):
        script = f'tar -C "$0" -c . | docker import --change "ENV PATH={_PATH}" - {tag}'
        run("bash", "-o", "pipefail", "-c", script, folder)


def _remove_containers() -> None:
    if containers := run("docker", "ps", "--all", "--quiet").split():
        run("docker", "rm", "--force", *containers)
    run("docker", "volume", "prune", "--all", "--force")
    run("docker", "network", "prune", "--force")


@contextmanager
def _engine() -> Iterator[list[str]]:
    """Start the engine, and point this process's environment at it. Yield the prefix for its network."""
    _use_own_engine()
    if succeeds("docker", "version"):
        raise LabError(f"another test uses the engine in {HOME}")
    (HOME / "daemon.json").write_text("{}")
    script = f"""{sysctls.covering_script(Path("/run/sysctls"))}
        mount --make-rshared /
        ip link set lo up
        dockerd --host "$DOCKER_HOST" --config-file daemon.json --data-root "$PWD/data" \\
          --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent /{_CGROUP} &
        read -r _ || kill $!
        wait
    """
    apart = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
    command = [*apart, "sh", "-ec", f"mount -t tmpfs tmpfs /run\n{script}"]
    try:
        # The engine ends when its input is closed, so also if this process is killed.
        with (
            (HOME / "log").open("wb") as log,
            subprocess.Popen(command, cwd=HOME, stdin=subprocess.PIPE, stdout=log, stderr=log) as engine,
        ):
            wait(f"Docker (see {log.name})", lambda: succeeds("docker", "version"))
            yield ["nsenter", "--net", f"--target={engine.pid}"]
    finally:
        cgroups.remove(_CGROUP)


def _use_own_engine() -> None:
    for name in list(os.environ):
        if name.startswith(("DOCKER_", "COMPOSE_", "BUILDX_", "KIND_")) or name.lower().endswith("_proxy"):
            del os.environ[name]
    plugins = HOME / "config/cli-plugins"
    if not plugins.exists():
        plugins.parent.mkdir(exist_ok=True)
        plugins.symlink_to(PROGRAMS / "usr/libexec/docker/cli-plugins")
    os.environ.update(
        DOCKER_HOST=f"unix://{HOME}/docker.sock",
        DOCKER_CONFIG=str(plugins.parent),
        KUBECONFIG=str(HOME / "kubeconfig"),
        KVTEST_OWN_DOCKER="1",
        PATH=f"{PROGRAMS}/usr/bin:{PROGRAMS}/usr/sbin:{layout.BIN}:{os.environ['PATH']}",
    )
