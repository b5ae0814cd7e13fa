"""The nodes. Each has its own network namespace, containerd, kubelet and cgroup."""

import contextlib
import json
import os
import signal
import sys
import textwrap
import time
from pathlib import Path

from kubelab import cgroups, images, keys, layout, network, sysctls
from kubelab.shell import LabError, run, start, stop, succeeds, wait


def create_node(name: str) -> None:
    index = layout.node_index(name)
    home = layout.NODES / name
    for directory in ("cni", "kubelet", "containerd", "run", "log"):
        (home / directory).mkdir(parents=True, exist_ok=True)
    (home / "cni" / "10-lab.conflist").write_text(json.dumps(_pod_network(home, index)))
    _install_network_plugins(home / "cni-bin")
    (home / "containerd.toml").write_text(_containerd_config(home))
    (home / "kubelet.json").write_text(json.dumps(_kubelet_config(name, home)))
    keys.issue(
        name,
        f"/O=system:nodes/CN=system:node:{name}",
        f"DNS:{name},IP:{layout.node_address(index)}",
    )
    keys.write_kubeconfig(name)
    cgroups.create(name)
    # The kubelet has a mount namespace of its own, and containerd must see the volumes that it mounts.
    run("mount", "--bind", "--make-shared", home / "kubelet", home / "kubelet")
    start_node(name)


def start_node(name: str) -> None:
    home = layout.NODES / name
    network.plug(name, connected=True)
    containerd = ("containerd", "--config", home / "containerd.toml")
    start(f"{name}-containerd", *_with_own_logs(home), *containerd, netns=name)
    socket = home / "run" / "containerd.sock"
    wait(f"{name}'s containerd", lambda: succeeds("ctr", "-a", socket, "version"))
    images.load_own_images(name)
    start(
        f"{name}-kubelet",
        *_with_own_logs(home),
        *_with_own_files(home),
        *(layout.KUBERNETES / "kubelet", "--kubeconfig", layout.STATE / f"{name}.kubeconfig"),
        *("--config", home / "kubelet.json", "--root-dir", home / "kubelet"),
        *("--hostname-override", name, "--node-ip", layout.node_address(layout.node_index(name))),
        netns=name,
    )


def _with_own_logs(home: Path) -> list[str]:
    """The prefix that gives a node its own /var/log, if its kubelet is too old to know `podLogsDir`.

    In a shared folder, each kubelet would delete the logs of the other nodes' pods.
    """
    if not layout.KUBERNETES_VERSION.startswith("1.29."):
        return []
    script = f"""
        mkdir -p {home}/log
        mount --make-slave "$(findmnt -fno TARGET -T /var/log)"
        mount --bind {home}/log /var/log
        exec "$@"
    """
    return ["unshare", "--mount", "--propagation=unchanged", "sh", "-ec", script, "sh"]


def _with_own_files(home: Path) -> list[str]:
    """The prefix that gives a kubelet a mount namespace, in which its volumes stay shared with containerd.

    Whatever its root folder, it keeps a key and a socket in /var/lib/kubelet. If two make them at once,
    one exits.
    """
    script = f"""{sysctls.covering_script(home / "sysctls")}
        mkdir -p /var/lib/kubelet
        mount --make-slave "$(findmnt -fno TARGET -T /var/lib/kubelet)"
        mount -t tmpfs tmpfs /var/lib/kubelet
        exec "$@"
    """
    return ["unshare", "--mount", "--propagation=unchanged", "sh", "-c", script, "sh"]


def stop_node(name: str) -> None:
    """Stop a node as a power failure would: it goes silent first, so nobody learns that its sockets close."""
    network.plug(name, connected=False)
    for part in ("kubelet", "proxy", "firewall", "containerd"):
        stop(f"{name}-{part}")
    kill_containers(name)


def write_proxy_config() -> None:
    """Write the settings of every kube-proxy, once: a running kube-proxy exits when the file changes."""
    config = {
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "mode": "iptables",
        "clientConnection": {"kubeconfig": str(layout.STATE / "proxy.kubeconfig")},
        "clusterCIDR": layout.POD_CIDR,
        # Without the kernel's bridge filter, an answer from a pod on the same node would skip the rules.
        "iptables": {"masqueradeAll": not layout.BRIDGE_FILTER.exists()},
        "conntrack": {"maxPerCore": 0},  # keep the kernel's limit, which holds for the whole machine
        "healthzBindAddress": "127.0.0.1:10256",
        "metricsBindAddress": "127.0.0.1:10249",
    }
    (layout.STATE / "proxy.json").write_text(json.dumps(config))


def start_proxy(name: str, *, node: str, netns: str) -> None:
    """Start kube-proxy. The node must exist, because kube-proxy waits long before it looks again."""
    start(
        f"{name}-proxy",
        *(
            layout.KUBERNETES / "kube-proxy",
            "--config",
            layout.STATE / "proxy.json",
            "--hostname-override",
            node,
        ),
        netns=netns,
    )


def start_firewall(name: str) -> None:
    """Enforce NetworkPolicies on a node, if the lab does. The node must be registered."""
    if layout.HAS_FIREWALL.exists():
        command = (layout.BIN / "firewall", name, layout.SERVICE_CIDR)
        start(f"{name}-firewall", *command, netns=name, env={"KUBECONFIG": str(layout.ADMIN_KUBECONFIG)})


def kill_containers(name: str) -> None:
    """Kill a node's containers and their shims, which are found by its cgroup and its directory."""
    deadline = time.monotonic() + 5
    while (found := _container_pids(name)) and time.monotonic() < deadline:
        for pid in found:
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                continue  # it has ended in the meantime
        time.sleep(0.1)


def kill_pod(uid: str) -> None:
    """Kill all processes of a pod except the pause process, which holds the pod's network.

    Raises:
        LabError: no process of this pod runs here.
    """
    for pid in _processes_of(uid):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def freeze_pod(uid: str, *, is_frozen: bool) -> None:
    """Suspend a pod's processes and their shim, so that its kubelet can't stop it, as if its volume hung."""
    pids = _processes_of(uid)
    parents = {int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1]) for pid in pids}
    shims = [pid for pid in parents if b"containerd-shim" in Path(f"/proc/{pid}/cmdline").read_bytes()]
    for pid in (*pids, *shims):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGSTOP if is_frozen else signal.SIGCONT)


def throttle_pod(uid: str, rate: str) -> None:
    """Limit how fast a pod can send. ``rate`` is in the notation of tc, such as ``4mbit``."""
    limit = f"tc qdisc replace dev eth0 root tbf rate {rate} burst 128kb latency 50ms"
    run("nsenter", "--net", f"--target={_processes_of(uid)[0]}", *limit.split())


def cut_pod(uid: str, port: int) -> None:
    for rule in ("INPUT -p tcp --dport", "INPUT -p tcp --sport", "OUTPUT -p tcp --dport"):
        run(
            "nsenter",
            "--net",
            f"--target={_processes_of(uid)[0]}",
            *f"iptables -w -A {rule} {port} -j DROP".split(),
        )


def _processes_of(uid: str) -> list[int]:
    found = []
    for node in cgroups.tree().glob("node-*"):
        # Cgroups of ended containers may vanish at any moment. os.walk tolerates this, but glob does not.
        for directory, _, files in os.walk(node):
            if f"pod{uid}" not in directory or "cgroup.procs" not in files:
                continue
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                for pid in (Path(directory) / "cgroup.procs").read_text().split():
                    if images.PAUSE_MARK not in Path(f"/proc/{pid}/cmdline").read_bytes():
                        found.append(int(pid))
    if not found:
        raise LabError(f"no process of pod {uid} runs here")
    return found


def _container_pids(name: str) -> set[int]:
    pids: set[int] = set()
    for group in (cgroups.tree() / name).rglob("cgroup.procs"):
        try:
            pids.update(int(pid) for pid in group.read_text().split())
        except OSError:
            continue  # the container's group has vanished
    home = f"{layout.NODES}/{name}/".encode()
    for process in Path("/proc").glob("[0-9]*"):
        try:
            command = (process / "cmdline").read_bytes()
        except OSError:
            continue
        if b"containerd-shim" in command and home in command:
            pids.add(int(process.name))
    return pids


def delay_pods(namespace: str, seconds: int) -> None:
    """From now on, the pods of this namespace get their network this late."""
    layout.POD_DELAYS.mkdir(exist_ok=True)
    (layout.POD_DELAYS / namespace).write_text(str(seconds))


def _install_network_plugins(folder: Path) -> None:
    """Debian's plugins, and one that waits for `delay_pods` and then passes their result on.

    It also lets only one node at a time use a `local` volume, as a cloud does with a ReadWriteOnce disk.
    """
    volumes = "volumes/kubernetes.io~local-volume"
    folder.mkdir(exist_ok=True)
    for plugin in Path("/usr/lib/cni").iterdir():
        (folder / plugin.name).symlink_to(plugin)
    (folder / "delay").write_text(
        textwrap.dedent(f"""\
            #!{sys.executable} -IS
            import fcntl, json, os, pathlib, sys, time

            if os.environ["CNI_COMMAND"] == "VERSION":
                print('{{"cniVersion": "1.0.0", "supportedVersions": ["1.0.0"]}}')
            elif os.environ["CNI_COMMAND"] == "ADD":
                pod = dict(pair.partition("=")[::2] for pair in os.environ["CNI_ARGS"].split(";"))
                home = pathlib.Path("{folder.parent}")
                for volume in home.glob(f"kubelet/pods/{{pod['K8S_POD_UID']}}/{volumes}/*"):
                    with open(f"{layout.STATE}/attached-{{volume.name}}", "a+") as record:
                        fcntl.flock(record, fcntl.LOCK_EX)
                        record.seek(0)
                        node = home.with_name(record.read() or home.name)
                        if node != home and any(node.glob(f"kubelet/pods/*/{volumes}/{{volume.name}}")):
                            print(json.dumps({{"code": 11, "msg": f"{{node.name}} uses {{volume.name}}"}}))
                            sys.exit(1)
                        record.truncate(0)
                        record.write(home.name)
                delay = pathlib.Path("{layout.POD_DELAYS}", pod["K8S_POD_NAMESPACE"])
                time.sleep(int(delay.read_text() or 0) if delay.exists() else 0)
                print(json.dumps(json.load(open(0))["prevResult"]))
            """)
    )
    (folder / "delay").chmod(0o755)


def _pod_network(home: Path, index: int) -> dict[str, object]:
    ipam = {
        "type": "host-local",
        "dataDir": str(home / "ipam"),
        "ranges": [[{"subnet": layout.node_pod_cidr(index)}]],
        "routes": [{"dst": "0.0.0.0/0"}],
    }
    bridge = {
        "type": "bridge",
        "bridge": "cni0",
        "isGateway": True,
        "ipMasq": False,
        "hairpinMode": True,
        "ipam": ipam,
    }
    port_map = {"type": "portmap", "capabilities": {"portMappings": True}}
    return {"cniVersion": "1.0.0", "name": "lab", "plugins": [bridge, port_map, {"type": "delay"}]}


def _containerd_config(home: Path) -> str:
    return textwrap.dedent(f"""\
        version = 2
        root = "{home}/containerd"
        state = "{home}/run/containerd"
        [grpc]
          address = "{home}/run/containerd.sock"
        [plugins."io.containerd.grpc.v1.cri"]
          sandbox_image = "{layout.PAUSE_IMAGE}"
          disable_apparmor = true
          restrict_oom_score_adj = true
          [plugins."io.containerd.grpc.v1.cri".cni]
            bin_dir = "{home}/cni-bin"
            conf_dir = "{home}/cni"
          [plugins."io.containerd.grpc.v1.cri".containerd]
            snapshotter = "overlayfs"
            [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
              runtime_type = "io.containerd.runc.v2"
        """)


def _kubelet_config(name: str, home: Path) -> dict[str, object]:
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "address": "0.0.0.0",
        "authentication": {
            "x509": {"clientCAFile": str(layout.PKI / "ca.crt")},
            "webhook": {"enabled": True},
            "anonymous": {"enabled": False},
        },
        "authorization": {"mode": "Webhook"},
        "clusterDNS": [layout.DNS_SERVICE_ADDRESS],
        "clusterDomain": "cluster.local",
        "resolvConf": "",  # nodes can't reach the machine's resolver
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": f"/{name}",
        "cgroupsPerQOS": True,
        "enforceNodeAllocatable": [],
        "protectKernelDefaults": True,  # exit rather than change a setting that `sysctls` doesn't cover
        "failSwapOn": False,
        "failCgroupV1": False,
        "containerRuntimeEndpoint": f"unix://{home}/run/containerd.sock",
        "podLogsDir": str(home / "log"),
        # All nodes share the machine's disk, so they must not delete images when it is full.
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"memory.available": "1Mi"},
        "localStorageCapacityIsolation": False,
        "nodeStatusUpdateFrequency": "4s",
        "syncFrequency": "10s",
    }
