{{- $monitoring := .Values.monitoring }}
{{- if and $monitoring.enabled $monitoring.dashboard.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kvcluster.fullname" . }}-dashboard
  namespace: {{ $monitoring.dashboard.namespace | default .Release.Namespace | quote }}
  labels:
    {{- include "kvcluster.labelsWith" (list . $monitoring.dashboard.labels) | nindent 4 }}
  {{- with $monitoring.dashboard.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  kvcluster.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
