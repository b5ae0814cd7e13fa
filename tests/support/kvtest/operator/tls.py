"""TLS in the simulated Kubernetes: changes that a user makes, and whether members can still talk."""

import base64
from itertools import permutations
from typing import Any

from kvoperator.base.certificates import (
    CLIENT,
    SERVER,
    KeyPair,
    certificate_info,
    is_issued_by,
    issue,
    make_authority,
)
from kvoperator.clients.kube import PODS, SECRETS, Manifest
from kvoperator.cluster.lanes.issuer.lane import CERTIFICATES
from kvtest.operator.world import NAMESPACE, InvariantError, World

KUBELET_S = 100
"""How long the simulated kubelets may take to update a mounted Secret."""
_END = b"-----END CERTIFICATE-----\n"


def content(world: World, name: str) -> dict[str, bytes]:
    secret = world.kube.find(SECRETS, NAMESPACE, name) or {}
    return {key: base64.b64decode(value) for key, value in secret.get("data", {}).items()}


def own_secrets(world: World, stem: str) -> dict[str, Any]:
    """Make two Secrets with authorities of their own, unless they exist. Return `spec.tls` for them."""
    for name in (f"{stem}-client", f"{stem}-peer"):
        if content(world, name):
            continue
        times = {"now_s": world.now_s, "lifetime_s": 10**8}
        authority = make_authority(name, **times)
        names = (f"demo.{NAMESPACE}.svc", f"*.demo-peers.{NAMESPACE}.svc")
        pair = issue(authority, name, names=names, usages=(SERVER, CLIENT), **times)
        files = {"ca.crt": authority.certificate, "tls.crt": pair.certificate, "tls.key": pair.key}
        data = {key: base64.b64encode(value).decode() for key, value in files.items()}
        metadata = {"name": name, "namespace": NAMESPACE}
        world.kube.put(SECRETS, {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data})
    sides = {port: {"secretName": f"{stem}-{port}"} for port in ("client", "peer")}
    return {**sides, "overlapSeconds": 5}


def run_cert_manager(world: World) -> None:
    """Fill the Secret of each new Certificate. Every issuer has an authority of its own."""
    times = {"now_s": world.now_s, "lifetime_s": 10**8}

    def store(name: str, pair: KeyPair, authority: KeyPair, labels: dict[str, str]) -> None:
        files = {"ca.crt": authority.certificate, "tls.crt": pair.certificate, "tls.key": pair.key}
        data = {key: base64.b64encode(value).decode() for key, value in files.items()}
        metadata = {"name": name, "namespace": NAMESPACE, "labels": labels}
        if not content(world, name):
            world.kube.put(
                SECRETS, {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}
            )

    for certificate in [one for one in world.kube.all(CERTIFICATES, NAMESPACE) if not one.get("status")]:
        spec = certificate["spec"]
        issuer = spec["issuerRef"]["name"]
        fresh = make_authority(issuer, **times)
        store(issuer, fresh, fresh, {})
        authority = KeyPair(content(world, issuer)["tls.crt"], content(world, issuer)["tls.key"])
        names = (*spec.get("dnsNames", ()), *spec.get("ipAddresses", ()))
        pair = issue(authority, spec.get("commonName", ""), names=names, usages=(SERVER, CLIENT), **times)
        store(spec["secretName"], pair, authority, spec["secretTemplate"]["labels"])
        ready = {"conditions": [{"type": "Ready", "status": "True"}]}
        world.kube.update(CERTIFICATES, certificate, lambda one, ready=ready: one.update(status=ready))


def change_tls(world: World) -> str:
    """Turn TLS on or off, or choose other authorities."""
    managed = {"managed": True, "overlapSeconds": 5, "authorityGeneration": world.random.choice([0, 1])}
    # The operator can't give KVUsers a certificate of these authorities.
    own = {**own_secrets(world, world.random.choice("ab")), "clientAuth": "None"}
    tls = world.random.choice([{"managed": False}, managed, managed, own])
    world.change_spec({"tls": tls})
    return f"sets tls to {tls}"


def flags_of(pod: Manifest) -> dict[str, str]:
    return dict(arg.partition("=")[::2] for arg in pod["spec"]["containers"][0]["args"])


def served(pod: Manifest, port: str) -> set[str]:
    return {url.partition(":")[0] for url in flags_of(pod)[f"--listen-{port}-urls"].split(",")}


def trusts(bundle: bytes, certificate: bytes) -> bool:
    return any(is_issued_by(certificate, one + _END) for one in bundle.split(_END)[:-1])


def _expires_s(pair: KeyPair) -> float:
    facts = certificate_info(pair)
    return facts.expires_s if facts else 0.0


class TlsWorld(World):
    """After every step, checks that all running members reach and trust each other. Kubelets are slow."""

    def __init__(self, seed: int, **options: Any) -> None:
        self._mounted: dict[tuple[str, str], tuple[float, dict[str, bytes]]] = {}
        super().__init__(seed, **{"spec": {}, **options})

    def run_controllers(self) -> None:
        run_cert_manager(self)
        super().run_controllers()

    def _files(self, pod: Manifest, port: str) -> dict[str, bytes]:
        key = (pod["metadata"]["uid"], port)
        if self.now_s >= self._mounted.get(key, (0.0, {}))[0]:
            (volume,) = (one for one in pod["spec"]["volumes"] if one.get("name") == f"{port}-tls")
            files = content(self, volume["secret"]["secretName"]) or self._mounted[key][1]
            if both := pod["metadata"]["annotations"].get(f"kvcluster.dev/{port}-authorities"):
                files["ca.crt"] = both.encode()
            self._mounted[key] = (self.now_s + self.random.uniform(KUBELET_S / 2, KUBELET_S), files)
        return self._mounted[key][1]

    def check(self) -> None:
        super().check()
        pods = [one for one in self.kube.all(PODS, NAMESPACE) if one["metadata"]["uid"] in self.processes]
        if self.cluster is None or not pods:
            return
        pods += self.readers.serving(self)
        ids = self.readers.disks | {uid: one.member_id for uid, one in self.processes.items()}
        for pod in pods:
            member = (self.cluster.members | self.cluster.readers).get(ids.get(pod["metadata"]["uid"]))
            for other in pods if member else ():
                if member.peer_url.partition(":")[0] not in served(other, "peer"):
                    raise InvariantError(f"{other['metadata']['name']} can't use {member.peer_url}")
        self._require(bool(set.intersection(*(served(one, "client") for one in pods))), "no common scheme")
        for port in ("client", "peer"):
            files = [self._files(one, port) for one in pods if "https" in served(one, port)]
            for one in files:
                is_valid = self.now_s < _expires_s(KeyPair(one["tls.crt"], one["tls.key"]))
                self._require(is_valid, f"a {port} certificate has expired")
            for one, other in permutations(files, 2):
                self._require(trusts(one["ca.crt"], other["tls.crt"]), f"a {port} certificate isn't trusted")
        for pod, other in permutations([one for one in pods if "https" in served(one, "peer")], 2):
            if allowed := flags_of(pod).get("--peer-cert-allowed-hostname"):
                shown = self._files(other, "peer")
                names = certificate_info(KeyPair(shown["tls.crt"], shown["tls.key"])).names
                self._require(bool(names & set(allowed.split(","))), "a peer has none of the allowed names")
