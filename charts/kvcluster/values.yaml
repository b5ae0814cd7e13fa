# Image of the operator, and of the containers that take and restore snapshots.
image:
  repository: kvcluster-operator
  tag: "" # default: the chart's appVersion
  digest: "" # such as sha256:...; replaces the tag
  pullPolicy: IfNotPresent
imagePullSecrets: [] # as in a Pod: [{name: NAME}]

# Image of the members of KVClusters that don't choose one. The status of a new cluster records it, so an upgrade of
# this chart restarts no members.
defaultImage:
  repository: kvcluster-node
  tag: "" # default: the chart's appVersion
  digest: ""

# Operator pods. One is active; another one takes over if it fails.
replicaCount: 2

# Namespaces that the operator serves. They must exist before you install the chart, which creates a Role in each.
# Empty: all namespaces, with a ClusterRole.
watchNamespaces: []

# What the authors of resources may have the operator use. See docs/security.md.
consent:
  mode: Enforce # or Warn. Auto means Enforce
  issuers: [] # allowed besides a namespace's own Issuers, such as shop/ClusterIssuer/company. "*/..." for all namespaces

rbac:
  create: true
  # Add the three resources to the roles view, edit and admin. Default: true, unless watchNamespaces is set.
  aggregate: null
  # Let the operator list and watch all Secrets in its namespaces. It then watches its own, and no longer reads each
  # KVUser's every 10 s. Set it for more than about 100 KVUsers.
  watchSecrets: false
serviceAccount:
  create: true
  name: "" # default: the release's full name, or "default" if create is false
  annotations: {}

crds:
  install: true
  keep: true # `helm uninstall` keeps the CRDs. If it deleted them, Kubernetes would delete every KVCluster

logLevel: info # debug, info, warn or error
logFormat: json # or console

resources:
  requests:
    cpu: 50m
    memory: 128Mi
  limits:
    memory: 512Mi

podDisruptionBudget:
  enabled: true

# PodMonitors for the operator and all members, alerts, and a Grafana dashboard. See docs/guides/monitor.md.
monitoring:
  enabled: false # needs the CRDs of the Prometheus operator
  labels: {} # of the PodMonitors and the PrometheusRule. kube-prometheus-stack needs {release: ITS_RELEASE_NAME}
  interval: 30s # between scrapes; at most 1m
  alerts:
    enabled: true
    runbookUrl: docs/guides/runbook.md # set it to the address of your copy. Each alert adds "#" and its name
    labels: {} # added to every alert, for routing
    disabled: [] # names of alerts to leave out
  dashboard:
    enabled: true
    namespace: "" # of the ConfigMap. Default: the release's
    labels: {grafana_dashboard: "1"} # what Grafana's sidecar looks for
    annotations: {}

# Only a PodMonitor for the operator. monitoring.enabled includes it.
metrics:
  podMonitor:
    enabled: false # needs the CRDs of the Prometheus operator
    interval: 30s
    labels: {}

# Lets others reach only the metrics and probes of the operator's pods.
networkPolicy:
  enabled: false
  # Who may reach them, as in a NetworkPolicy's `from`. Empty: anyone, even if another policy of the
  # namespace denies it, because policies add up. In such a namespace, list the scrapers or leave enabled false.
  metricsFrom: []

nameOverride: ""
fullnameOverride: ""
commonLabels: {} # for the objects of this chart, including its pods
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {} # default: operator pods run on different nodes if possible
topologySpreadConstraints: []
priorityClassName: ""
extraEnv: []
