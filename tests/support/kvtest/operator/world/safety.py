"""Checks the operator's requests to Kubernetes, and the membership, against the safety rules."""

from kvoperator.clients.kube import CLAIMS, CLUSTERS, PODS, STATEFUL_SETS, Manifest
from kvoperator.model import names
from kvtest.operator.archiver import WORKLOAD
from kvtest.operator.follower import FOLLOWER
from kvtest.operator.readers import READERS
from kvtest.operator.world.members import Members
from kvtest.operator.world.state import NAME, NAMESPACE


class SafetyRules(Members):
    def check(self) -> None:
        """Check the rules that hold at every moment."""
        if self.cluster is None:
            return
        learners = [one for one in self.cluster.members.values() if one.is_learner]
        self._require(len(learners) <= 1, "two learners at a time")
        self._require(bool(self.voters()), "no voter is left")

    def _check_write(self, verb: str, plural: str, obj: Manifest | None) -> None:
        if (obj or {}).get("metadata", {}).get("name", "").startswith((WORKLOAD, FOLLOWER, READERS)):
            return
        if verb == "delete" and plural == "persistentvolumeclaims" and obj is not None:
            self._check_volume(obj, "is deleted")
            if self.disks.get(obj["metadata"]["uid"]) and not self.is_deleted():
                is_spare = self.cluster is not None and self.has_quorum()
                self._require(is_spare, f"{obj['metadata']['name']} is deleted while no quorum serves")
        if verb == "apply" and plural == "statefulsets" and obj is not None:
            self._check_replicas(obj["spec"]["replicas"])
        if verb == "delete" and plural == "pods" and obj is not None:
            self._require(obj["metadata"]["uid"] not in self.restoring, "a volume's restore is interrupted")
        is_kept = self.cluster is not None and not self.is_deleted()
        if verb == "delete" and plural == "pods" and obj is not None and is_kept:
            assert self.cluster is not None
            claim = self.claim_of(obj)
            if claim is not None and "deletionTimestamp" in claim["metadata"]:
                self._check_volume(claim, "goes with its pod")
            process = self.processes.get(obj["metadata"]["uid"])
            if process is not None and len(self.voters()) > 1 and not self.is_hibernated():
                member = self.cluster.members.get(process.member_id)
                if member is not None and not member.is_learner:
                    self._require(
                        self.has_quorum(without=member.id) or not self.has_quorum(),
                        f"deleting pod {obj['metadata']['name']} stops the quorum",
                    )
        if plural == "services" and obj is not None and obj["metadata"].get("name") == NAME:
            live = self.kube.find(CLUSTERS, NAMESPACE, NAME)
            assert live is not None
            self._require(
                "clusterID" in (live.get("status") or {}),
                "the client Service exists before the status has the cluster ID",
            )
            for pod in self.kube.all(PODS, NAMESPACE):
                self._require(
                    "deletionTimestamp" in pod["metadata"] or not self._may_found(pod),
                    "the client Service exists while a pod could still found a cluster",
                )

    def _check_volume(self, claim: Manifest, what: str) -> None:
        """Fail if the volume holds the data of a current member."""
        disk = self.disks.get(claim["metadata"]["uid"])
        if disk is not None and self.cluster is not None and not self.is_deleted():
            self._require(
                disk.member_id not in self.cluster.members,
                f"volume {claim['metadata']['name']} of member {disk.member_id:x} {what}",
            )

    def _check_replicas(self, replicas: int) -> None:
        """Fail if a member's pod would be scaled away, unless a recovery stops it and its volume stays."""
        workload = self.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
        if workload is None or self.cluster is None or (replicas == 0 and self.is_hibernated()):
            return
        is_recovering = self.status().get("operation", {}).get("type") == "Recover"
        for ordinal in range(replicas, workload["spec"]["replicas"]):
            claim = self.kube.find(CLAIMS, NAMESPACE, names.claim_name(NAME, ordinal))
            pod = self.kube.find(PODS, NAMESPACE, names.pod_name(NAME, ordinal))
            if claim is not None and (
                not is_recovering or (pod and "deletionTimestamp" in claim["metadata"])
            ):
                self._check_volume(claim, "loses its pod")
