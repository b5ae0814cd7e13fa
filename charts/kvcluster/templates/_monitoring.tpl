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
