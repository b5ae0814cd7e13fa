{{- include "kvstore.checkValues" . -}}
{{- include "kvstore.checkKubernetes" . -}}
apiVersion: kvcluster.dev/v1beta1
kind: KVCluster
metadata:
  name: {{ include "kvstore.fullname" . | quote }}
  {{- include "kvstore.metadata" (list . .Values.keepOnUninstall) | nindent 2 }}
spec:
  {{- include "kvstore.spec" . | nindent 2 }}
