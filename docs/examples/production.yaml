# Three members for up to 2 million keys, and a user for the application "orders".
apiVersion: kvcluster.dev/v1beta1
kind: KVCluster
metadata: {name: prod}
spec:
  replicas: 3
  antiAffinity: Required # never two members on one node
  storage:
    size: 20Gi # a third of it is the quota
    # storageClassName: ssd # CHANGE, unless the default class has SSDs
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 1Gi} # no CPU limit: throttling delays heartbeats
  config:
    autoCompaction: {retentionSeconds: 3600} # older values are in the backups
  podTemplate:
    spec:
      # securityContext: {} # on OpenShift, which chooses the user itself
      env: [{name: ETCD_METRICS, value: extensive}] # for the alert on slow requests
  tls: {managed: true}
  auth: {managed: true}
  networkPolicy:
    allowedClients:
      - podSelector: {matchLabels: {app: orders}} # CHANGE
    allowedScrapers:
      - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}} # CHANGE
  backup:
    continuous: true # every change, besides a daily snapshot
    autoRestore: true # if all volumes are lost
    retention: {days: 14}
    target:
      s3: {bucket: my-backups, region: eu-west-1, credentialsSecretName: prod-bucket} # CHANGE
      encryption: {secretName: prod-backup-key}
---
apiVersion: kvcluster.dev/v1beta1
kind: KVUser
metadata: {name: orders} # CHANGE, and its prefixes too
spec:
  clusterRef: {name: prod}
  prefix: /orders/
  quotas: [{prefix: /orders/, maxKeys: 3000000, maxBytes: 3Gi}]
