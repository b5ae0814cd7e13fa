{{- $rbac := .Values.auth.rbac }}
{{- if and (include "kvstore.hasAuth" .) $rbac.rootPassword (not $rbac.existingSecret) }}
# It outlives the release, like the volumes: nobody could use their data without the password.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "kvstore.fullname" . | quote }}
  {{- include "kvstore.metadata" (list . "Prune=false,Delete=false" dict) | nindent 2 }}
data:
  username: {{ b64enc "root" }}
  password: {{ b64enc $rbac.rootPassword | quote }}
  etcd-root-password: {{ b64enc $rbac.rootPassword | quote }} # where charts that were written for Bitnami's look for it
{{- end }}
