"""kvcluster as the store of a kubeadm cluster, and `make local-cluster` on kind."""

import json
import re

import pytest
import yaml
from kubelab import kind, layout, sysctls
from kvtest.containers import ETCD_IMAGE, PATIENT, eventually, sh, wait_for
from kvtest.documents import ROOT

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(1100)]

FIRST, SECOND, THIRD = "lab-control-plane", "lab-second", "lab-third"
PKI = "/etc/kubernetes/pki/etcd"
ETCDCTL = (
    f"kubectl exec -n kube-system etcd-{FIRST} -- etcdctl {PATIENT} --endpoints https://127.0.0.1:2379"
    f" --cacert {PKI}/ca.crt --cert {PKI}/server.crt --key {PKI}/server.key"
)


@pytest.fixture
def images(docker, tmp_path, has_dns):
    kind.make_images(tmp_path, ETCD_IMAGE, has_dns=has_dns)
    yield tmp_path
    (tmp_path / "images.tar").unlink()


@pytest.fixture(autouse=True)
def first_control_plane(images):
    """kind runs `kubeadm init`, with the guide's settings for the store."""
    guide = yaml.safe_load(
        re.search(r"```yaml\n(.*?)```", (ROOT / "docs/guides/kubeadm.md").read_text(), re.S)[1]
    )
    repository, tag = ETCD_IMAGE.split("/etcd:")
    guide["etcd"]["local"] |= {"imageRepository": repository, "imageTag": tag}
    patch = {"kind": "ClusterConfiguration", "imageRepository": "localhost", "etcd": guide["etcd"]}
    mounts = [{"hostPath": str(images), "containerPath": "/images"}]
    config = {
        "apiVersion": "kind.x-k8s.io/v1alpha4",
        "kind": "Cluster",
        "networking": {"disableDefaultCNI": True, "kubeProxyMode": "none"},
        "nodes": [{"role": "control-plane", "image": kind.NODE_IMAGE, "extraMounts": mounts}],
        "kubeadmConfigPatches": [json.dumps(patch)],
    }
    before = sysctls.current()
    try:
        sh("kind create cluster --name lab --retain --config -", stdin=json.dumps(config))
        yield
    finally:
        logs = "sh -c 'tail -n 25 /var/log/*.log /var/log/containers/etcd* | cut -c -400'"
        for node in (FIRST, SECOND, THIRD):
            print(node, sh(f"docker exec {node} {logs}", status=None))
            sh(f"docker rm --force --volumes {node}", status=None)
    assert sysctls.current() == before


def join(node, images):
    """kind would need the image of a load balancer for this."""
    sh(
        f"docker run --detach --name {node} --hostname {node} --network kind --privileged --cgroupns private"
        f" --tmpfs /run --volume /var --volume {images}:/images {kind.NODE_IMAGE}"
    )
    key = wait_for(
        f"docker exec {FIRST} kubeadm init phase upload-certs --upload-certs --config /kind/kubeadm.conf"
    )
    command = wait_for(f"docker exec {FIRST} kubeadm token create --print-join-command").splitlines()[-1]
    options = f"--control-plane --certificate-key {key.split()[-1]} --skip-phases preflight"
    wait_for(f"docker exec {node} test -e /var/log/kubelet.log")
    sh(f"docker exec {node} {command} {options}")


def voters():
    members = json.loads(wait_for(f"{ETCDCTL} member list -w json"))["members"]
    return {member["name"]: member["ID"] for member in members if not member.get("isLearner")}


def scale(replicas):
    wait_for(f"kubectl scale deployment web --replicas {replicas}")
    wait_for("kubectl get deployment web", f"{replicas}/{replicas}")


@pytest.mark.parametrize("has_dns", [False])
def test_kubeadm_joins_loses_and_resets_control_planes(images):
    wait_for(f"kubectl exec -n kube-system etcd-{FIRST} -- etcd --version", "kvnode")
    sh(f"kubectl create deployment web --image {layout.PAUSE_IMAGE}")
    join(SECOND, images)
    join(THIRD, images)
    assert voters().keys() == {FIRST, SECOND, THIRD}
    scale(2)

    addresses = sh(
        f"docker inspect --format '{{{{.NetworkSettings.Networks.kind.IPAddress}}}}' {SECOND} {THIRD}"
    )
    everybody = " ".join(f"--endpoints https://{address}:2379" for address in addresses.split())
    wait_for(f"{ETCDCTL} {everybody} move-leader {voters()[THIRD]:x}")
    sh(f"docker kill {THIRD}")
    scale(3)
    sh(f"docker start {THIRD}")
    wait_for(f"{ETCDCTL} endpoint health --cluster")

    # Without systemd, kubeadm can't stop the kubelet.
    sh(f"docker exec {SECOND} sh -c 'kill -STOP $(cat /run/kubelet.pid)'")
    sh(f"docker exec {SECOND} kubeadm reset --force")
    assert voters().keys() == {FIRST, THIRD}
    assert sh(f"docker exec {SECOND} find /var/lib -path '/var/lib/etcd/*'") == ""
    scale(4)
    sh(f"{ETCDCTL} snapshot save /var/lib/etcd/backup.db")


@pytest.mark.parametrize("has_dns", [True])
def test_make_local_cluster_runs_the_operator_and_three_members():
    """This network has no name server that CoreDNS could ask, so each unknown name waits for a timeout."""
    config = json.loads(wait_for("kubectl get configmap coredns -n kube-system -o json"))
    # The lab's CoreDNS is older than the cache option `disable`, which kubeadm sets.
    config["data"]["Corefile"] = re.sub(r" *disable .*\n", "", config["data"]["Corefile"])
    sh("kubectl replace -f -", stdin=json.dumps(config))
    sh("kubectl delete pods -n kube-system -l k8s-app=kube-dns --wait=false")
    sh("make local-cluster")
    eventually(lambda: sh(f"kubectl exec demo-0 -- kvctl {PATIENT} put hello world"))
    assert "world" in sh(f"kubectl exec demo-1 -- kvctl {PATIENT} get hello")
