# See docs/guides/chart-for-a-cluster.md. Where Bitnami's etcd chart has a value for the same purpose, the name is the same.

# The cluster and its Service are called RELEASE-kvstore, or RELEASE-ALIAS in a parent chart that gives this one an alias.
nameOverride: ""
fullnameOverride: ""

replicaCount: 3 # 1, 3, 5 or 7
readers: 0 # read replicas, which serve reads and watches, and never vote

persistence:
  size: 10Gi # of each member's volume
  storageClass: "" # default: global.defaultStorageClass, or the default of Kubernetes

auth:
  rbac:
    # create: false turns authentication off. It is on by default.
    rootPassword: "" # default: the operator makes one, in the Secret NAME-root
    existingSecret: "" # a Secret of yours with root's password
    existingSecretPasswordKey: "" # must be "password" if existingSecret is set

# Users by name, each with the spec of a KVUser without clusterRef. A user's Secret is called NAME-USER.
users: {}
#  shop:
#    prefix: /shop/
#    permissions: [{prefix: /shop/, access: ReadWrite}]
#    quotas: [{prefix: /shop/, maxBytes: 100Mi}]

# Limits for prefixes: the section spec.quotas of the KVCluster.
quotas: []
#  - {prefix: /registry/*/, maxKeys: 100000, maxBytes: 500Mi}

# The section spec.backup of the KVCluster. By default, there are no backups.
backup: {}
#  schedule: "0 3 * * *"
#  continuous: true
#  autoRestore: true # a cluster without volumes continues from its newest backup
#  retention: {days: 14}
#  target: {s3: {bucket: backups, credentialsSecretName: backup}}

# Any other field of the KVCluster's spec. It overrides the other values.
# A new cluster with authentication gets TLS, unless you set {tls: {managed: false}}.
spec: {}

# By default, `helm uninstall` stops the members and keeps their volumes. If true, the cluster and its users keep running.
# A user that you remove from `users` loses its access either way.
keepOnUninstall: false

autoCompactionMode: "" # periodic (the default) or revision
autoCompactionRetention: "" # how much history to keep, such as 1h or 1000. Default: all, until the quota nears

resources: {}
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
extraEnvVars: []
commonLabels: {} # for the objects of this chart
commonAnnotations: {}
commonMetadata: {} # {labels: ..., annotations: ...} for the objects that the operator makes

service: # for its other fields, such as loadBalancerClass, use spec.service
  type: ClusterIP
  port: 2379 # can't be changed; parent charts read it
  annotations: {}
clusterDomain: cluster.local # only for parent charts, which read it
