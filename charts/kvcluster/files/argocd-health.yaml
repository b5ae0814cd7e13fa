# A patch for the ConfigMap argocd-cm. Without it, Argo CD shows a cluster without a quorum as healthy.
data:
  resource.customizations.health.kvcluster.dev_KVCluster: &check |
    local status, conditions = obj.status or {}, {}
    for _, one in ipairs(status.conditions or {}) do
      conditions[one.type] = one
    end
    local function holds(kind)
      return conditions[kind] ~= nil and conditions[kind].status == "True"
    end
    local ready = conditions.Ready
    if ready == nil or status.observedGeneration ~= obj.metadata.generation then
      return {status = "Progressing", message = "waiting for the operator"}
    end
    local health = "Degraded"
    if holds("Ready") then
      health = "Healthy"
    elseif holds("Degraded") or ready.reason == "QuorumLost" then
      health = "Degraded"
    elseif holds("Hibernated") or holds("Paused") then
      health = "Suspended"
    elseif holds("Progressing") or ready.status == "Unknown" then
      health = "Progressing"
    else
      for _, passing in ipairs({"ClusterNotReady", "Filling", "Pending", "PodsNotReady", "ReadersChanging", "Switching"}) do
        if ready.reason == passing then
          health = "Progressing"
        end
      end
    end
    return {status = health, message = ready.message}
  resource.customizations.health.kvcluster.dev_KVSnapshot: *check
  resource.customizations.health.kvcluster.dev_KVUser: *check
