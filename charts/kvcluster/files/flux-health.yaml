# Written by `make reference`. See docs/guides/gitops.md.
# A patch for a HelmRelease or a Kustomization. Without it, Flux only waits for Ready.
# Clusters and users have no `failed`: Flux would give up at once, even while an edit is fixing the problem.
spec:
  healthCheckExprs:
    - apiVersion: kvcluster.dev/v1beta1
      kind: KVCluster
      current: &current >-
        has(status.conditions) && (status.conditions.exists(one,
        one.type in ["Ready", "Hibernated", "Paused"] && one.status == "True") ||
        has(status.settledGeneration) && status.settledGeneration == metadata.generation &&
        status.conditions.all(one, one.type != "Available" || one.status == "True"))
    - {apiVersion: kvcluster.dev/v1beta1, kind: KVUser, current: *current}
    - apiVersion: kvcluster.dev/v1beta1
      kind: KVSnapshot
      failed: has(status.phase) && status.phase == "Failed"
      current: *current
