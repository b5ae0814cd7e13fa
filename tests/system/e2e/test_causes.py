"""`kubectl get` names the mistake in a manifest. None of these clusters starts a member."""

from cryptography import x509
from kvtest import pki
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually

NO_IMAGE = {"image": {"repository": "localhost/no-such-image", "pullPolicy": "Never"}}


def own_tls(workload: Kubernetes, name: str, *, host: str = "", days: tuple[int, int] = (-1, 90)) -> dict:
    authority = pki.authority(days=(-9, 900))
    hosts = pki.hosts(host or f"*.{name}-peers.{workload.namespace}.svc", f"{name}.{workload.namespace}.svc")
    issued = pki.issue(name, authority, hosts, x509.ExtendedKeyUsage([pki.SERVER, pki.CLIENT]), days=days)
    files = {"ca.crt": authority.pem, "tls.crt": issued.pem, "tls.key": issued.key_pem()}
    data = {key: content.decode() for key, content in files.items()}
    workload.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data})
    return {"tls": {"client": {"secretName": name}, "peer": {"secretName": name}}, **NO_IMAGE}


def test_the_column_status_has_the_cause(workload: Kubernetes):
    storage = {"size": "1Gi", "retention": {"whenDeleted": "Delete"}}
    mistakes = {
        "expired": ("CertificateExpired", own_tls(workload, "expired", days=(-5, -1))),
        "name": ("WrongCertificateName", own_tls(workload, "name", host="db.example")),
        "secret": ("SecretMissing", {"tls": {"client": {"secretName": "a"}, "peer": {"secretName": "b"}}}),
        "image": ("ImagePullFailed", NO_IMAGE),
        "class": ("StorageClassMissing", {"storage": {**storage, "storageClassName": "typo"}}),
        "huge": ("Unschedulable", {"resources": {"requests": {"cpu": "900"}}}),
    }
    try:
        for name, (_, spec) in mistakes.items():
            Cluster(kubernetes=workload, name=name).create(**{"replicas": 1, "storage": storage, **spec})
        for name, (reason, _) in mistakes.items():
            eventually(reason, lambda: reason in workload.kubectl("get", "kvcluster", name), 240)  # noqa: B023
        print(workload.kubectl("get", "kvcluster"))
    finally:
        workload.kubectl("delete", "kvcluster", *mistakes, "--ignore-not-found", "--wait=false")
        workload.kubectl("delete", "secret", "expired", "name")
