# Written by `make reference` from the severities in docs/reference/conditions.md.
# A patch for a Kustomization of Flux 2.5 or later. Without it, Flux only waits for Ready.
spec:
  healthCheckExprs:
    - apiVersion: kvcluster.dev/v1beta1
      kind: KVCluster
      failed: &failed >-
        has(status.conditions) && status.conditions.exists(one,
        one.type == "Degraded" && one.status == "True" ||
        one.type == "Ready" && (one.reason in [
        "AuthenticationOff", "AuthorityExpired", "AuthorityExpiring", "BackupFailing", "BackupInNamespace", "BackupLagging",
        "BackupOverdue", "BackupPodFailed", "BackupUnreachable", "CertManagerMissing", "CertificateExpired",
        "CertificateExpiring", "CertificateInvalid", "CertificateMissing", "CertificateNotYetValid", "ClusterIDMismatch",
        "ClusterMissing", "ContainerFailed", "Copy", "CrashLoop", "DataLost", "DeadlineExceeded", "FollowInterrupted",
        "FollowLagging", "FollowRemoved", "FollowUnsupported", "FollowerFailed", "ForeignMember", "ForeignVolume",
        "ImagePullFailed", "InitFailed", "IssuerMissing", "IssuerNotAllowed", "IssuingFailed", "KeyMismatch", "Lost",
        "MembersUnhealthy", "MemoryAboveRequest", "MemoryFull", "MemoryLow", "MemoryTooSmall", "NameTaken", "NewerArchive",
        "NoConsent", "NodeLost", "NotAllowed", "NotChecked", "NotEmpty", "NotGranted", "NotPromoted", "OpenToAll",
        "OtherHistory", "OutOfMemory", "OutOfSpace", "OwnAuthority", "PasswordDriftCorrected", "PasswordDrifted",
        "PasswordInvalid", "PredecessorArchive", "PrefixFull", "PromoteTooEarly", "ProofFailed", "QuorumLost", "QuotaExceeded",
        "QuotaNotInSpec", "QuotaNotSet", "ReadersNameTaken", "ReadersNotInCertificate", "ReadersRefused", "ReadersUnhealthy",
        "ReadersUnsupported", "Refused", "ResizeFailed", "RestoreFailed", "RetainedVolume", "RootSecretInvalid",
        "SecretMissing", "SecretNameTaken", "SecretTaken", "ServiceClosed", "ServiceNameMissing", "SharedAuthority",
        "SharedNode", "SnapshotMissing", "SpecInvalid", "StorageClassMissing", "Superseded", "SwitchInterrupted",
        "SwitchRefused", "Switched", "Unexplained", "Unreachable", "UpgradeRefused", "UpgradeRolledBack", "UsernameTaken",
        "UsersNotChecked", "UsersWithoutKVUser", "VolumesMissing", "WrongAuthority", "WrongCertificateName",
        "WrongCertificateUsage", "WrongUnit"
        ] || one.status == "False" && !(one.reason in [
        "AllGood", "AllHealthy", "AllowList", "BackedUp", "BackupPending", "Bootstrapping", "Bound", "Certificates",
        "ClusterNotReady", "Detaching", "Enabled", "Filling", "Following", "Hibernated", "Hibernating", "Issued", "Issuing",
        "MountFailed", "MovePending", "NamespacePolicies", "NetworkPolicy", "NoPolicies", "NotRequested", "Open",
        "OtherStorageClass", "Paused", "Pending", "PlacementUnknown", "PodsNotReady", "Promoted", "ProvisioningFailed",
        "QuorumHealthy", "QuotaPending", "QuotasSet", "ReadersAwaitRollbackWindow", "ReadersChanging", "ReadersServing",
        "ReadersWaiting", "Reconciled", "Reconciling", "Recovering", "Repairing", "ReplacingAuthority", "Requested", "Resizing",
        "Restoring", "RollingOut", "RotatingPassword", "ScalingIn", "ScalingOut", "SharedZone", "SingleNode", "SingleZone",
        "Spread", "Suspended", "Switching", "Terminating", "TooFewVoters", "Unreadable", "Unschedulable", "Upgrading",
        "UsersMatch", "Valid", "VolumePending", "Waking"
        ])))
      current: &current >-
        has(status.conditions) && status.conditions.exists(one,
        one.type in ["Ready", "Hibernated", "Paused"] && one.status == "True")
    - {apiVersion: kvcluster.dev/v1beta1, kind: KVSnapshot, failed: *failed, current: *current}
    - {apiVersion: kvcluster.dev/v1beta1, kind: KVUser, failed: *failed, current: *current}
