# Written by `make reference`. See docs/guides/gitops.md.
# A patch for the ConfigMap argocd-cm. Without it, Argo CD shows a cluster without a quorum as healthy.
data:
  resource.customizations.health.kvcluster.dev_KVCluster: &check |
    local problems = {
      "AuthenticationOff", "AuthorityExpired", "AuthorityExpiring", "BackupFailing", "BackupInNamespace", "BackupLagging",
      "BackupOverdue", "BackupPodFailed", "BackupUnreachable", "CertManagerMissing", "CertificateExpired",
      "CertificateExpiring", "CertificateInvalid", "CertificateMissing", "CertificateNotYetValid", "ClusterIDMismatch",
      "ClusterMissing", "CommandSkipped", "ContainerFailed", "Copy", "CrashLoop", "DataLost", "DeadlineExceeded",
      "FollowInterrupted", "FollowLagging", "FollowRemoved", "FollowerFailed", "ForeignMember", "ForeignVolume",
      "ImagePullFailed", "InitFailed", "IssuerMissing", "IssuerNotAllowed", "IssuingFailed", "KeyMismatch", "Lost",
      "MembersUnhealthy", "MemoryAboveRequest", "MemoryFull", "MemoryLow", "MemoryTooSmall", "NameTaken", "NewerArchive",
      "NoConsent", "NodeLost", "NotAllowed", "NotChecked", "NotEmpty", "NotGranted", "NotPromoted", "OtherHistory",
      "OutOfMemory", "OutOfSpace", "OwnAuthority", "PasswordDriftCorrected", "PasswordDrifted", "PasswordInvalid",
      "PredecessorArchive", "PrefixFull", "PromoteTooEarly", "ProofFailed", "QuorumLost", "QuotaExceeded", "QuotaNotInSpec",
      "QuotaNotSet", "ReadersNameTaken", "ReadersNotInCertificate", "ReadersRefused", "ReadersUnhealthy", "Refused",
      "ResizeFailed", "RestoreFailed", "RetainedVolume", "RootSecretInvalid", "SecretMissing", "SecretNameTaken",
      "SecretTaken", "ServiceClosed", "ServiceNameMissing", "SharedAuthority", "SharedNode", "SnapshotMissing", "SpecInvalid",
      "StorageClassMissing", "Superseded", "SwitchInterrupted", "SwitchRefused", "Switched", "Unexplained", "Unreachable",
      "UpgradeRefused", "UpgradeRolledBack", "UsernameTaken", "UsersNotChecked", "UsersWithoutKVUser", "VersionTooOld",
      "VolumesMissing", "WrongAuthority", "WrongCertificateName", "WrongCertificateUsage", "WrongUnit"
    }
    local harmless = {
      "AllGood", "AllHealthy", "AllowList", "BackedUp", "BackupPending", "Bootstrapping", "Bound", "Certificates",
      "ClusterNotReady", "Detaching", "Enabled", "Filling", "Following", "Hibernated", "Hibernating", "Issued", "Issuing",
      "MountFailed", "MovePending", "NamespacePolicies", "NetworkPolicy", "NoPolicies", "NotRequested", "Open",
      "OtherStorageClass", "Paused", "Pending", "PlacementUnknown", "PodsNotReady", "Promoted", "ProvisioningFailed",
      "QuorumHealthy", "QuotaPending", "QuotasSet", "ReadersChanging", "ReadersServing", "ReadersWaiting", "Reconciled",
      "Reconciling", "Recovering", "Repairing", "ReplacingAuthority", "Requested", "Resizing", "Restoring", "RollingOut",
      "RotatingPassword", "ScalingIn", "ScalingOut", "SharedZone", "SingleNode", "SingleZone", "Spread", "Suspended",
      "Switching", "Terminating", "TooFewVoters", "Unreadable", "Unschedulable", "Upgrading", "UsersMatch", "Valid",
      "VolumePending", "Waking"
    }
    local function has(words, word)
      for _, one in ipairs(words) do
        if one == word then
          return true
        end
      end
      return false
    end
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
    local health = "Progressing"
    if holds("Hibernated") or holds("Paused") then
      health = "Healthy" -- with "Suspended", a sync would never reach its next wave
    elseif holds("Degraded") or has(problems, ready.reason) then
      health = "Degraded"
    elseif holds("Ready") then
      health = "Healthy"
    elseif ready.status == "False" and not has(harmless, ready.reason) then
      health = "Degraded"
    end
    return {status = health, message = ready.message}
  resource.customizations.health.kvcluster.dev_KVSnapshot: *check
  resource.customizations.health.kvcluster.dev_KVUser: *check
