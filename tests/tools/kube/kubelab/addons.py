"""DNS and volumes: CoreDNS and the local-path provisioner run as processes next to the control plane."""

import json
import textwrap

from kubelab import layout
from kubelab.control_plane import kubectl
from kubelab.shell import start

KUBECONFIG = layout.STATE / "addons.kubeconfig"
_DNS_LABELS = {"k8s-app": "kube-dns"}


def start_addons() -> None:
    layout.VOLUMES.mkdir(exist_ok=True)
    _apply([_storage_class(), _provisioner_config(), *_dns_service()])
    _start_dns()
    _start_provisioner()


def move_name_servers(nodes: list[str]) -> None:
    """Let a pod on each of these nodes answer for names. Without nodes, the control plane does again."""
    system = ("--namespace", "kube-system")
    _apply(_dns_service())
    selector = json.dumps({"spec": {"selector": _DNS_LABELS if nodes else None}})
    kubectl(*system, "patch", "service", "kube-dns", "-p", selector)
    kubectl(*system, "delete", "pods", "-l", "k8s-app=kube-dns", "--force")
    if nodes:
        (layout.STATE / "Corefile.pods").write_text(_corefile("0.0.0.0"))
        _apply([_dns_pod(node) for node in nodes])
        kubectl(*system, "wait", "pods", "-l", "k8s-app=kube-dns", "--for=condition=Ready", "--timeout=100s")
        kubectl(*system, "delete", "endpointslice", "kube-dns")
    else:
        # Kubernetes leaves what it made for a selector.
        kubectl(*system, "delete", "endpoints", "kube-dns", "--ignore-not-found")
        made = "kubernetes.io/service-name=kube-dns,endpointslice.kubernetes.io/managed-by"
        kubectl(*system, "delete", "endpointslices", "-l", made, "--ignore-not-found")


def _apply(objects: list[dict[str, object]]) -> None:
    kubectl("apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def _start_dns() -> None:
    corefile = layout.STATE / "Corefile"
    corefile.write_text(_corefile(layout.CONTROL_ADDRESS))
    start("coredns", layout.BIN / "coredns", "-conf", corefile)


def _corefile(address: str) -> str:
    return textwrap.dedent(f"""\
        .:53 {{
            bind {address}
            errors
            kubernetes cluster.local in-addr.arpa {{
                kubeconfig {KUBECONFIG} lab
                pods insecure
                ttl 5
            }}
            reload
        }}
        """)


def _dns_pod(node: str) -> dict[str, object]:
    """Return a pod that runs the machine's CoreDNS."""
    program, corefile = (layout.BIN / "coredns").resolve(), layout.STATE / "Corefile.pods"
    paths = [str(path) for path in (program, corefile, KUBECONFIG, layout.PKI)]
    container = {
        "name": "coredns",
        "image": layout.BUSYBOX_IMAGE,
        "command": [str(program), "-conf", str(corefile)],
        "readinessProbe": {"tcpSocket": {"port": 53}, "periodSeconds": 2},
        "volumeMounts": [
            {"name": f"v{number}", "mountPath": path, "readOnly": True} for number, path in enumerate(paths)
        ],
    }
    volumes = [{"name": f"v{number}", "hostPath": {"path": path}} for number, path in enumerate(paths)]
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": f"coredns-{node}", "namespace": "kube-system", "labels": _DNS_LABELS},
        "spec": {"nodeName": node, "containers": [container], "volumes": volumes},
    }


def _dns_service() -> list[dict[str, object]]:
    """Return the DNS Service for pods and its endpoint: CoreDNS at the control plane's address."""
    ports = [
        {"name": "dns", "port": 53, "protocol": "UDP"},
        {"name": "dns-tcp", "port": 53, "protocol": "TCP"},
    ]
    service: dict[str, object] = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "kube-dns", "namespace": "kube-system"},
        "spec": {"clusterIP": layout.DNS_SERVICE_ADDRESS, "ports": ports},
    }
    endpoints: dict[str, object] = {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": "kube-dns",
            "namespace": "kube-system",
            "labels": {"kubernetes.io/service-name": "kube-dns"},
        },
        "addressType": "IPv4",
        "endpoints": [{"addresses": [layout.CONTROL_ADDRESS], "conditions": {"ready": True}}],
        "ports": ports,
    }
    return [service, endpoints]


def _storage_class() -> dict[str, object]:
    return {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {
            "name": "local-path",
            "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
        },
        "provisioner": "rancher.io/local-path",
        "volumeBindingMode": "WaitForFirstConsumer",
        "reclaimPolicy": "Delete",
    }


def _provisioner_config() -> dict[str, object]:
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "local-path-config", "namespace": "kube-system"},
        "data": _provisioner_files(),
    }


def _provisioner_files() -> dict[str, str]:
    """Return the provisioner's settings, and the scripts that it runs in a pod on the volume's node."""
    paths = {"node": "DEFAULT_PATH_FOR_NON_LISTED_NODES", "paths": [str(layout.VOLUMES)]}
    return {
        "config.json": json.dumps({"nodePathMap": [paths]}),
        # Let all users write, because fsGroup has no effect on a hostPath volume.
        "setup": '#!/bin/sh\nset -eu\nmkdir -m 0777 -p "$VOL_DIR"\n',
        "teardown": '#!/bin/sh\nset -eu\nrm -rf "$VOL_DIR"\n',
        "helperPod.yaml": json.dumps(_helper_pod()),
    }


def _helper_pod() -> dict[str, object]:
    container = {"name": "helper-pod", "image": layout.BUSYBOX_IMAGE, "imagePullPolicy": "IfNotPresent"}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "helper-pod"},
        "spec": {"containers": [container]},
    }


def _start_provisioner() -> None:
    config, helper = layout.STATE / "provisioner.json", layout.STATE / "helperPod.yaml"
    files = _provisioner_files()
    config.write_text(files["config.json"])
    helper.write_text(files["helperPod.yaml"])
    start(
        "local-path-provisioner",
        *(layout.BIN / "local-path-provisioner", "start", "--kubeconfig", KUBECONFIG, "--config", config),
        *("--namespace", "kube-system", "--configmap-name", "local-path-config"),
        *("--service-account-name", "default"),
        *("--helper-image", layout.BUSYBOX_IMAGE, "--helper-pod-file", helper),
        env={"POD_NAMESPACE": "kube-system"},
    )
