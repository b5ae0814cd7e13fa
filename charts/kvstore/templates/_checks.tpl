{{/* Refuses those values of Bitnami's chart that would cost data or protection if they were ignored. */}}
{{- define "kvstore.checkValues" -}}
{{- $values := .Values | toJson | fromJson -}}
{{- $spec := include "kvstore.spec" . | fromYaml -}}
{{- $rbac := $values.auth.rbac -}}
{{- $hasTls := eq (include "kvstore.scheme" .) "https" -}}
{{- $hasAffinity := dig "podTemplate" "spec" "affinity" nil $spec -}}
{{- range list
  (list "auth.client.secureTransport" $hasTls "Set spec.tls, for example to {managed: true}")
  (list "auth.client.enableAuthentication" $hasTls "Set spec.tls, for example to {managed: true}")
  (list "auth.tls.enabled" $hasTls "Set spec.tls, for example to {managed: true}")
  (list "disasterRecovery.enabled" $spec.backup "Set backup")
  (list "startFromSnapshot.enabled" $spec.bootstrap "Set spec.bootstrap.restore")
  (list "podAffinityPreset" $hasAffinity "Set affinity")
  (list "nodeAffinityPreset.type" $hasAffinity "Set affinity")
  (list "persistence.existingClaim" false "The operator creates a PVC for each member")
  (list "configuration" false "Use spec.config and extraEnvVars")
  (list "existingConfigmap" false "Use spec.config and extraEnvVars")
  (list "extraEnvVarsCM" false "Use extraEnvVars")
  (list "extraEnvVarsSecret" false "Use extraEnvVars with valueFrom")
-}}
  {{- $value := $values -}}
  {{- range splitList "." (first .) }}{{ $value = get ($value | default dict) . }}{{ end -}}
  {{- if and $value (not (index . 1)) -}}
    {{- fail (printf "%s has no effect in the chart kvstore. %s" (first .) (last .)) -}}
  {{- end -}}
{{- end -}}
{{- $policy := $values.networkPolicy | default dict -}}
{{- if and $policy.enabled (not (dig "allowExternal" true $policy)) (not (hasKey ($spec.networkPolicy | default dict) "allowedClients")) -}}
  {{- fail "networkPolicy.allowExternal has no effect in the chart kvstore. Set spec.networkPolicy.allowedClients" -}}
{{- end -}}
{{- if and (include "kvstore.hasAuth" .) $rbac.existingSecret (ne ($rbac.existingSecretPasswordKey | default "") "password") -}}
  {{- fail "the operator reads the key \"password\" of auth.rbac.existingSecret. Put root's password there, and set auth.rbac.existingSecretPasswordKey to password" -}}
{{- end -}}
{{- end -}}

{{/* Lookups are empty in `helm template`. They only refuse, so the manifests never depend on them. */}}
{{- define "kvstore.checkKubernetes" -}}
{{- $name := include "kvstore.fullname" . -}}
{{- if not (.Capabilities.APIVersions.Has "kvcluster.dev/v1beta1") -}}
  {{- if lookup "v1" "Secret" .Release.Namespace "" -}}
    {{- fail "this Kubernetes doesn't know KVClusters of version v1beta1. Install or upgrade the chart kvcluster first, which has the operator" -}}
  {{- end -}}
{{- end -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- if not (dig "metadata" "labels" "kvcluster.dev/cluster" "" .) -}}
    {{- fail (printf "the StatefulSet %s is not a KVCluster's. If it runs etcd, this would stop it without moving its data. Set fullnameOverride to another name, and see \"Move a release that has data\" in docs/guides/chart-for-a-cluster.md" $name) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
