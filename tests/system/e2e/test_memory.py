"""A client that leaks leases is refused, `kubectl get` says why, and no member restarts."""

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod

pytestmark = [pytest.mark.nightly, pytest.mark.alone]  # the flood takes all CPU time

LEAK = """
import sys, grpc
from kvnode.pb.rpc_pb2 import LeaseGrantRequest
grant = grpc.insecure_channel(sys.argv[1]).unary_unary("/etcdserverpb.Lease/LeaseGrant")
request = LeaseGrantRequest(TTL=86400).SerializeToString()
while True:
    for call in [grant.future(request, timeout=60, wait_for_ready=True) for _ in range(300)]:
        if call.exception() and "reason=MemoryFull" in call.details():
            print(call.details())
            sys.exit()
"""


@pytest.mark.timeout(900)
def test_a_client_leaks_leases(workload: Kubernetes, environment):
    cluster = Cluster(kubernetes=workload, name="leaky")
    storage = {"size": "1Gi", "retention": {"whenDeleted": "Delete"}}
    memory = {"memory": "128Mi"}  # about 190,000 leases fill it
    try:
        cluster.create(replicas=3, storage=storage, resources={"requests": memory, "limits": memory})
        cluster.wait_settled(3, 240)
        pods, command = cluster.pod_uids(), ["python", "-c", LEAK, cluster.endpoint]
        workload.apply(restricted_pod("leak", image=environment.node_image, command=command, node=None))
        eventually("MemoryFull", lambda: "MemoryFull" in workload.kubectl("get", "kvcluster", "leaky"), 600)
        eventually("the client is refused", lambda: "revoke leases" in workload.kubectl("logs", "leak"), 120)
        print(workload.kubectl("get", "kvcluster,pods"), workload.kubectl("logs", "leak"), sep="\n")
        assert cluster.pod_uids() == pods
        for pod in cluster.pods().values():
            assert not any(status["restartCount"] for status in pod["status"]["containerStatuses"])
    finally:
        workload.kubectl("delete", "kvcluster/leaky", "pod/leak", "--ignore-not-found", "--wait=false")
