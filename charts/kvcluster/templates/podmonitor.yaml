{{- $monitoring := .Values.monitoring }}
{{- $alone := .Values.metrics.podMonitor }}
{{- if or $monitoring.enabled $alone.enabled }}
{{- /* The lookup is empty in `helm template`, which can't know what the cluster has. */}}
{{- if not (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1") }}
{{- if lookup "v1" "Secret" .Release.Namespace "" }}
{{- fail "this Kubernetes lacks the CRDs of the Prometheus operator. Install it first, or turn off monitoring.enabled and metrics.podMonitor.enabled" }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "kvcluster.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvcluster.labelsWith" (list . $alone.labels $monitoring.labels) | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "kvcluster.selectorLabels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: {{ ternary $monitoring.interval $alone.interval $monitoring.enabled }}
      {{- if $monitoring.enabled }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ include "kvcluster.job" . | quote }}}
      # Prometheus sets `namespace` to that of the operator's pod, and renames the cluster's. This undoes it, even
      # in a Prometheus that overrides honorLabels.
      metricRelabelings:
        - {action: replace, sourceLabels: [exported_namespace], regex: (.+), targetLabel: namespace}
        - {action: replace, sourceLabels: [name], regex: (.+), targetLabel: kvcluster}
      {{- end }}
{{- end }}
{{- if $monitoring.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "kvcluster.fullname" . }}-kvnode
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvcluster.labelsWith" (list . $alone.labels $monitoring.labels) | nindent 4 }}
spec:
  namespaceSelector:
    {{- with .Values.watchNamespaces }}
    matchNames: {{ toJson . }}
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchLabels:
      app.kubernetes.io/component: member
    matchExpressions:
      - {key: app.kubernetes.io/name, operator: In, values: [kvcluster, kvcluster-reader]}
  podMetricsEndpoints:
    # This port has no TLS, even if the cluster has.
    - port: metrics
      path: /metrics
      interval: {{ $monitoring.interval }}
      # The label isn't called `cluster`, which often names the Kubernetes cluster.
      relabelings:
        - {action: replace, targetLabel: job, replacement: "{{ include "kvcluster.job" . }}-kvnode"}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_label_kvcluster_dev_cluster], targetLabel: kvcluster}
        # Only readers get this label, so that the series of voters stay as they are.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_label_kvcluster_dev_role], regex: reader, targetLabel: reader, replacement: "true"}
{{- end }}
