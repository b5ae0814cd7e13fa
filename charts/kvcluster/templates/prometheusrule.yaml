{{- $monitoring := .Values.monitoring }}
{{- $alerts := $monitoring.alerts }}
{{- if and $monitoring.enabled $alerts.enabled }}
{{- $job := include "kvcluster.job" . }}
{{- $text := .Files.Get "files/alerts.yaml" | replace `job="kvnode"` (printf `job="%s-kvnode"` $job) | replace `job="kvoperator"` (printf `job="%s"` $job) }}
{{- $groups := list }}
{{- $unknown := $alerts.disabled }}
{{- range $group := (fromYaml $text).groups }}
  {{- $rules := list }}
  {{- range $rule := $group.rules }}
    {{- $unknown = without $unknown $rule.alert }}
    {{- if not (has $rule.alert $alerts.disabled) }}
      {{- $_ := set $rule.annotations "runbook_url" (printf "%s#%s" $alerts.runbookUrl (lower $rule.alert)) }}
      {{- if hasPrefix "KVOperator" $rule.alert }}
        {{- $_ := set $rule.labels "namespace" $.Release.Namespace }}
      {{- end }}
      {{- $_ := mergeOverwrite $rule.labels $alerts.labels }}
      {{- $rules = append $rules $rule }}
    {{- end }}
  {{- end }}
  {{- if $rules }}
    {{- $groups = append $groups (set $group "rules" $rules) }}
  {{- end }}
{{- end }}
{{- with $unknown }}
  {{- fail (printf "monitoring.alerts.disabled: there is no alert %s. docs/guides/runbook.md has the names" (join ", " .)) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "kvcluster.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvcluster.labelsWith" (list . .Values.metrics.podMonitor.labels $monitoring.labels) | nindent 4 }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
