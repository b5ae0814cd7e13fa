{{- $cluster := include "kvstore.fullname" . }}
{{- /* Helm also keeps a KVUser that is removed from the values. The operator deletes it, once the KVCluster no longer lists it. */}}
{{- range $name, $user := .Values.users }}
{{- /* null removes a user that a parent chart defines. */}}
{{- if kindIs "map" $user }}
{{- if or (eq $name "root") (not (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$" $name)) (gt (add (len $cluster) (len $name)) 62) }}
{{- fail (printf "users.%s: the name can't be root, and %s-%s must be at most 63 lowercase letters, digits and hyphens. The field username takes other names" $name $cluster $name) }}
{{- end }}
{{- $keep := ternary (list "Delete=false" (dict "kvcluster.dev/listed-by" (printf "%s/%s-%s" $cluster $cluster $name))) (list "" dict) (not (empty $.Values.keepOnUninstall)) }}
---
apiVersion: kvcluster.dev/v1beta1
kind: KVUser
metadata:
  name: {{ $cluster }}-{{ $name }}
  {{- include "kvstore.metadata" (prepend $keep $) | nindent 2 }}
spec:
  {{- tpl (mergeOverwrite (dict "clusterRef" (dict "name" $cluster) "username" $name) $user | toYaml) $ | nindent 2 }}
{{- end }}
{{- end }}
