{{- include "kvstore.checkValues" . -}}
{{- include "kvstore.checkKubernetes" . -}}
{{- $users := list -}}
{{- range $name, $user := .Values.users -}}
{{- if kindIs "map" $user }}{{ $users = append $users (printf "%s-%s" (include "kvstore.fullname" $) $name) }}{{ end -}}
{{- end -}}
{{- /* Helm 3 compares only its own manifests. After a failed upgrade, an equal list wouldn't be written again. */ -}}
{{- if .Values.keepOnUninstall }}{{ $users = append $users (printf "revision=%d" .Release.Revision) }}{{ end -}}
{{- $keep := ternary "Prune=false,Delete=false" "" (not (empty .Values.keepOnUninstall)) -}}
apiVersion: kvcluster.dev/v1beta1
kind: KVCluster
metadata:
  name: {{ include "kvstore.fullname" . | quote }}
  {{- include "kvstore.metadata" (list . $keep (dict "kvcluster.dev/listed-users" (join "," $users))) | nindent 2 }}
spec:
  {{- include "kvstore.spec" . | nindent 2 }}
