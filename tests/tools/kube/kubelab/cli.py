"""A real Kubernetes on one machine, inside network namespaces of its own.

    kube check               say why this machine can't run the lab, if it can't
    kube packages            print the Debian packages that the lab needs and the machine lacks
    kube build [etcd]        fetch or compile the lab's programs; or etcd alone
    kube build etcd37        compile the server of etcd 3.7, which some tests and the benchmarks need
    kube build cert-manager  compile cert-manager's controllers, which only a nightly test needs
    kube build firewall | monitoring | flux | all-versions | newest-api-server | docker | kind
                             compile or fetch what these nightly tests need
    kube system DIR SUITE PACKAGE...
                             make a file system of Debian with these packages, unless DIR exists
    kube with-docker CMD...  run CMD in the network of a Docker engine of its own, DOCKER_HOST set
    kube up [--nodes N] [--etcd-command CMD --etcd-members N] [--compaction-interval D] [--firewall]
                             boot it and wait until every node is Ready; CMD stands in
                             for etcd and is started with etcd's flags; D is how often the
                             API server compacts it; --firewall enforces NetworkPolicies
    kube is-up               fail unless it runs, in the chosen version
    kube image DIR TAG [--target T] [--build-arg NAME=VALUE] [--volume FROM:TO] [--no-load]
                             build DIR/Dockerfile and load it into every node as TAG
    kube load ARCHIVE TAG    load a release's OCI archive into every node as TAG
    kube build-flags         print the flags with which buildah uses the lab's base images
    kube exec CMD...         run CMD in the control plane's network namespace, KUBECONFIG set
    kube node-stop NAME      cut a node's power: it goes silent, and its kubelet and containers are gone
    kube node-start NAME     bring it back
    kube node-cut NAME [PORTS]
                             drop its pods' packets from and to PORTS, such as 2379:2381; or no longer
    kube node-grace usual | short
                             find a silent node lost after Kubernetes' 50 s, or after 16 s as at first
    kube name-servers [NODE...]
                             run CoreDNS in pods on these nodes; or on no node, as at first
    kube pod-delay NAMESPACE SECONDS
                             start the pods of a namespace this late, as on a cloud
    kube pod-kill UID        kill the processes of a pod's containers (SIGKILL); its kubelet restarts them
    kube pod-freeze UID      suspend a pod's processes, so that its kubelet can't stop it
    kube pod-thaw UID        let them go on
    kube pod-throttle UID RATE
                             limit how fast a pod can send, for example to 4mbit
    kube pod-cut UID PORT    drop a pod's packets from and to this port, for as long as the pod exists
    kube etcd-stop I         kill one member of the store under the API server
    kube etcd-start I        start it again
    kube etcd-urls           print the client URLs of the store's members
    kube processes           print the lab's processes as JSON: name, pid, whether it runs, its log
    kube down                stop everything that `up` started and remove its state

Needs root, cgroup v1 or v2, Go and some Debian packages, which `packages` prints.  KUBE_DIR
(default /var/tmp/kube) holds the binaries and the state.  No traffic leaves the
namespaces: they have no way out.  KUBE_VERSION and HELM_VERSION choose other versions than
the newest: `oldest`, or one that conda-forge has.
"""

import argparse
import json
import os
import shlex
import shutil
import sys
from pathlib import Path

from kubelab import addons, cgroups, control_plane, docker, images, keys, kind, layout, network, nodes, shell
from kubelab.binaries import (
    build,
    build_all_versions,
    build_cert_manager,
    build_etcd,
    build_etcd37,
    build_firewall,
    build_flux,
    build_monitoring,
    build_newest_api_server,
    missing_packages,
)
from kubelab.debian import make_system
from kubelab.shell import LabError, say


def main() -> None:
    arguments = _parser().parse_args()
    try:
        arguments.run(arguments)
    except LabError as error:
        sys.exit(f"kube: {error}")


def check() -> None:
    """Fail if this machine can't run the lab, before anything is built for it."""
    problem = "only root can boot nodes" if os.geteuid() != 0 else cgroups.problem()
    if not problem and not shell.succeeds("unshare", "--net", "true"):
        problem = "it may not create network namespaces; a container needs --privileged"
    if problem:
        raise LabError(
            f"the lab can't run here: {problem}.\n"
            "`KUBECONFIG=... make e2e` uses a Kubernetes that runs already; see tests/system/e2e/run."
        )


def up(
    node_count: int,
    store_command: str | None,
    store_members: int,
    compaction_interval: str = "5m",
    *,
    has_firewall: bool = False,
) -> None:
    """Start the lab. If it already runs, stop it first."""
    check()
    if has_firewall and not layout.BRIDGE_FILTER.exists():
        # kube-proxy would hide every caller behind its node's address, which no pod selector matches.
        raise LabError("NetworkPolicies need the kernel's bridge filter: run `modprobe br_netfilter`")
    build()
    if layout.STATE.exists():
        down()
    for directory in (layout.LOGS, layout.PIDS, layout.NODES):
        directory.mkdir(parents=True)
    layout.RUNNING_VERSION.write_text(layout.KUBERNETES_VERSION)
    if has_firewall:
        build_firewall()
        layout.HAS_FIREWALL.touch()
    keys.make_keys()
    images.make_own_images()
    names = [f"node-{index}" for index in range(1, node_count + 1)]
    network.make_network(names)
    control_plane.start_control_plane(store_command, store_members, compaction_interval)
    for name in names:
        nodes.create_node(name)
    shell.wait("the nodes", lambda: _ready_nodes() == node_count)
    nodes.write_proxy_config()
    for name in names:
        _start_networking(name)
    nodes.start_proxy("control", node=names[0], netns=layout.CONTROL_NETNS)
    addons.start_addons()
    say(f"ready; KUBECONFIG is {layout.ADMIN_KUBECONFIG}; use `kube exec`")


def is_up() -> bool:
    return (
        layout.RUNNING_VERSION.exists()
        and layout.RUNNING_VERSION.read_text() == layout.KUBERNETES_VERSION
        and control_plane.kubectl("get", "--raw", "/readyz", check=False).startswith("ok")
    )


def down() -> None:
    names = layout.node_names()
    for path in sorted(layout.PIDS.glob("*.pid")):
        shell.stop(path.stem)
    for name in names:
        nodes.kill_containers(name)
        cgroups.remove(name)
    _unmount_below(layout.STATE)
    network.remove_network(names)
    shutil.rmtree(layout.STATE, ignore_errors=True)


def execute(command: list[str]) -> None:
    """Replace this process with ``command``, in the control plane's network namespace."""
    environment = {**shell.environment(), "KUBECONFIG": str(layout.ADMIN_KUBECONFIG)}
    os.execvpe("nsenter", [*shell.inside(layout.CONTROL_NETNS), *command], environment)


def _ready_nodes() -> int:
    return control_plane.kubectl("get", "nodes", check=False).count(" Ready ")


def _unmount_below(directory: Path) -> None:
    mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
    for mount in sorted((path for path in mounts if path.startswith(f"{directory}/")), reverse=True):
        shell.succeeds("umount", "-l", mount)


def _start_node(name: str) -> None:
    nodes.start_node(name)
    _start_networking(name)


def _start_networking(name: str) -> None:
    nodes.start_proxy(name, node=name, netns=name)
    nodes.start_firewall(name)


def _build_image(arguments: argparse.Namespace) -> None:
    archive = images.build_image(
        arguments.directory,
        arguments.tag,
        file=arguments.file,
        target=arguments.target,
        arguments=arguments.build_arg,
        volumes=arguments.volume,
    )
    if not arguments.no_load:
        images.load_everywhere(arguments.tag, archive)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="kube", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(required=True, metavar="command")

    commands.add_parser("check").set_defaults(run=lambda _: check())
    commands.add_parser("is-up").set_defaults(run=lambda _: sys.exit(not is_up()))
    commands.add_parser("packages").set_defaults(run=lambda _: print(*missing_packages()))

    command = commands.add_parser("build")
    builds = {None: build, "etcd": build_etcd, "etcd37": build_etcd37, "cert-manager": build_cert_manager}
    builds |= {"newest-api-server": build_newest_api_server, "docker": docker.build, "kind": kind.build}
    builds |= {"all-versions": build_all_versions}
    builds |= {"firewall": build_firewall, "monitoring": build_monitoring, "flux": build_flux}
    command.add_argument("only", nargs="?", choices=[name for name in builds if name])
    command.set_defaults(run=lambda arguments: builds[arguments.only]())

    command = commands.add_parser("system")
    command.add_argument("directory", type=Path)
    command.add_argument("suite")
    command.add_argument("packages", nargs="+")
    command.set_defaults(run=lambda given: make_system(given.directory, given.suite, given.packages))

    command = commands.add_parser("up")
    command.add_argument("--nodes", type=int, default=1)
    command.add_argument("--etcd-command")
    command.add_argument("--etcd-members", type=int, default=1)
    command.add_argument("--compaction-interval", default="5m")
    command.add_argument("--firewall", action="store_true")
    command.set_defaults(
        run=lambda given: up(
            given.nodes,
            given.etcd_command,
            given.etcd_members,
            given.compaction_interval,
            has_firewall=given.firewall,
        )
    )

    command = commands.add_parser("image")
    command.add_argument("directory", type=Path)
    command.add_argument("tag")
    command.add_argument("--file", type=Path)
    command.add_argument("--target")
    command.add_argument("--build-arg", action="append", default=[])
    command.add_argument("--volume", action="append", default=[])
    command.add_argument("--no-load", action="store_true", help="only build it")
    command.set_defaults(run=_build_image)

    command = commands.add_parser("load")
    command.add_argument("archive", type=Path)
    command.add_argument("tag")
    command.set_defaults(
        run=lambda given: images.load_everywhere(given.tag, images.import_image(given.archive, given.tag))
    )

    commands.add_parser("build-flags").set_defaults(run=lambda _: print(shlex.join(images.build_flags())))

    command = commands.add_parser("exec")
    command.add_argument("command", nargs=argparse.REMAINDER)
    command.set_defaults(run=lambda given: execute(given.command))

    command = commands.add_parser("with-docker")
    command.add_argument("command", nargs=argparse.REMAINDER)
    command.set_defaults(run=lambda given: sys.exit(docker.execute(given.command)))

    for name, action in (("node-stop", nodes.stop_node), ("node-start", _start_node)):
        command = commands.add_parser(name)
        command.add_argument("name")
        command.set_defaults(run=lambda given, action=action: action(given.name))

    command = commands.add_parser("node-cut")
    command.add_argument("name")
    command.add_argument("ports", nargs="?")
    command.set_defaults(run=lambda given: network.drop_pod_ports(given.name, given.ports))

    command = commands.add_parser("node-grace")
    command.add_argument("length", choices=["usual", "short"])
    command.set_defaults(
        run=lambda given: control_plane.start_controllers(is_hurried=given.length == "short")
    )

    command = commands.add_parser("name-servers")
    command.add_argument("nodes", nargs="*")
    command.set_defaults(run=lambda given: addons.move_name_servers(given.nodes))

    command = commands.add_parser("pod-delay")
    command.add_argument("namespace")
    command.add_argument("seconds", type=int)
    command.set_defaults(run=lambda given: nodes.delay_pods(given.namespace, given.seconds))

    for name in ("pod-freeze", "pod-thaw"):
        command = commands.add_parser(name)
        command.add_argument("uid")
        command.set_defaults(is_frozen=name == "pod-freeze")
        command.set_defaults(run=lambda given: nodes.freeze_pod(given.uid, is_frozen=given.is_frozen))

    command = commands.add_parser("pod-kill")
    command.add_argument("uid")
    command.set_defaults(run=lambda given: nodes.kill_pod(given.uid))

    command = commands.add_parser("pod-throttle")
    command.add_argument("uid")
    command.add_argument("rate")
    command.set_defaults(run=lambda given: nodes.throttle_pod(given.uid, given.rate))

    command = commands.add_parser("pod-cut")
    command.add_argument("uid")
    command.add_argument("port", type=int)
    command.set_defaults(run=lambda given: nodes.cut_pod(given.uid, given.port))

    command = commands.add_parser("etcd-stop")
    command.add_argument("index", type=int)
    command.set_defaults(run=lambda given: shell.stop(f"etcd-{given.index}"))
    command = commands.add_parser("etcd-start")
    command.add_argument("index", type=int)
    command.set_defaults(run=lambda given: control_plane.start_store_member(given.index))

    command = commands.add_parser("etcd-urls")
    command.set_defaults(run=lambda _: print(*control_plane.store_urls(), sep=","))
    command = commands.add_parser("processes")
    command.set_defaults(run=lambda _: print(json.dumps(shell.processes())))

    commands.add_parser("down").set_defaults(run=lambda _: down())
    return parser
