{{/*
The section `monitoring` as YAML. `helm upgrade --reuse-values` leaves out the defaults of values that the old chart
didn't have, so they are repeated here.
*/}}
{{- define "kvcluster.monitoring" -}}
{{- $given := .Values.monitoring | default dict -}}
enabled: {{ dig "enabled" false $given }}
interval: {{ dig "interval" "30s" $given }}
labels: {{ dig "labels" dict $given | toJson }}
alerts:
  enabled: {{ dig "alerts" "enabled" true $given }}
  runbookUrl: {{ dig "alerts" "runbookUrl" "docs/guides/runbook.md" $given | toJson }}
  labels: {{ dig "alerts" "labels" dict $given | toJson }}
  disabled: {{ dig "alerts" "disabled" list $given | toJson }}
dashboard:
  enabled: {{ dig "dashboard" "enabled" true $given }}
  namespace: {{ dig "dashboard" "namespace" "" $given | default .Release.Namespace | toJson }}
  labels: {{ dig "dashboard" "labels" (dict "grafana_dashboard" "1") $given | toJson }}
  annotations: {{ dig "dashboard" "annotations" dict $given | toJson }}
{{- end -}}

{{/* The chart's labels with others on top. The argument is a list: the root context, then maps of labels. */}}
{{- define "kvcluster.labelsWith" -}}
{{- $labels := include "kvcluster.labels" (first .) | fromYaml -}}
{{- range rest . }}{{ $labels = mergeOverwrite $labels (. | default dict) }}{{ end -}}
{{- toYaml $labels -}}
{{- end -}}

{{/*
The label `job` of the operator's metrics; that of the members adds "-kvnode". Each release has its own, so that its alerts
see only its clusters. The etcd alerts of kube-prometheus-stack would judge every job whose name contains "etcd".
*/}}
{{- define "kvcluster.job" -}}
{{- printf "%s/%s" .Release.Namespace (include "kvcluster.fullname" .) | replace "etcd" "kv" -}}
{{- end -}}
