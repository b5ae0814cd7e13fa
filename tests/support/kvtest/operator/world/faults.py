"""Failures of pods and volumes."""

from kvoperator.clients.kube import CLAIMS, PODS, Manifest
from kvtest.operator.world.kubelets import Kubelets
from kvtest.operator.world.state import NAMESPACE


class Faults(Kubelets):
    def intact_ids(self) -> set[int]:
        """Members with all committed entries on an undamaged volume that isn't being deleted."""
        assert self.cluster is not None
        disks = [
            self.disks.get(claim["metadata"]["uid"])
            for claim in self.kube.all(CLAIMS, NAMESPACE)
            if "deletionTimestamp" not in claim["metadata"]
        ]
        return {
            disk.member_id
            for disk in disks
            if disk is not None and not disk.is_damaged and disk.match >= self.cluster.committed
        }

    def can_lose(self, claim: Manifest | None) -> bool:
        """Whether a quorum survives the loss of this volume. The tests destroy no more than that."""
        disk = self.disks.get(claim["metadata"]["uid"]) if claim is not None else None
        if self.cluster is None or disk is None or disk.member_id not in self.cluster.members:
            return False
        intact, voters = self.intact_ids() - {disk.member_id}, [one.id for one in self.voters()]
        return sum(one in intact for one in voters) >= len(voters) // 2 + 1

    def may_stop(self, pod: Manifest) -> bool:
        """Whether the pod may stop. If its claim was deleted, the volume is lost with the pod."""
        claim = self.claim_of(pod)
        return claim is None or "deletionTimestamp" not in claim["metadata"] or self.can_lose(claim)

    def break_something(self) -> None:
        pods = list(self.kube.all(PODS, NAMESPACE))
        if not pods:
            return
        pod = self.random.choice(pods)
        name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        kind = self.random.choice(["kill", "delete", "evict", "lose", "damage", "kill all"])
        claim = self.claim_of(pod)
        if (kind in ("lose", "damage") and not self.can_lose(claim)) or not self.may_stop(pod):
            return
        self.say(f"world: {kind} {name}")
        if kind == "kill":
            self._stop(uid)
        elif kind == "kill all":
            self.processes.clear()
            self.elect()
        elif kind == "delete":
            self.kube.mark_deleted(PODS, pod)
        elif kind == "evict":
            self._stop(uid)

            def evict(pod: Manifest) -> None:
                pod["status"] = {"phase": "Failed", "reason": "Evicted"}

            self.kube.update(PODS, pod, evict)
        elif kind == "lose" and claim is not None:
            self._stop(uid)
            self.kube.mark_deleted(CLAIMS, claim)
            self.kube.remove(PODS, pod)
        elif kind == "damage" and claim is not None:
            disk = self.disks[claim["metadata"]["uid"]]
            self._stop(uid)
            if disk is not None:
                disk.is_damaged = True

    def wipe_disks(self) -> None:
        """All nodes restart with blank local disks. The claims and their marks stay."""
        self.processes.clear()
        self.disks = dict.fromkeys(self.disks)
