{{/*
Parent charts may call kvstore.fullname, kvstore.endpoint and kvstore.rootSecretName with `.Subcharts.ALIAS`.
*/}}

{{/* The name of the KVCluster and its Service. It is never shortened, because parent charts compute it themselves. */}}
{{- define "kvstore.fullname" -}}
{{- $chart := default .Chart.Name .Values.nameOverride -}}
{{- $usual := ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name) -}}
{{- $name := default $usual .Values.fullnameOverride -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" $name) -}}
{{- fail (printf "a KVCluster can't be called %s. Set fullnameOverride to at most 40 lowercase letters, digits and hyphens, beginning with a letter" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* http or https. It is empty if the values leave TLS to the operator. */}}
{{- define "kvstore.scheme" -}}
{{- with (include "kvstore.spec" . | fromYaml).tls -}}
{{- ternary "https" "http" (not (empty (or .managed .issuerRef .client))) -}}
{{- end -}}
{{- end -}}

{{- define "kvstore.endpoint" -}}
{{- $scheme := include "kvstore.scheme" . -}}
{{- if not $scheme -}}
{{- fail "kvstore.endpoint can't tell whether the cluster has TLS. Set the value spec.tls.managed: true for a new release, or false to keep an existing release without TLS" -}}
{{- end -}}
{{- printf "%s://%s.%s.svc:2379" $scheme (include "kvstore.fullname" .) .Release.Namespace -}}
{{- end -}}

{{/* The Secret whose key "password" has root's password. */}}
{{- define "kvstore.rootSecretName" -}}
{{- (include "kvstore.spec" . | fromYaml).auth | default dict | dig "secretName" (printf "%s-root" (include "kvstore.fullname" .)) -}}
{{- end -}}

{{/* Not empty if authentication is on. Old versions of Bitnami's chart call the switch `enabled`, and newer ones `create`. */}}
{{- define "kvstore.hasAuth" -}}
{{- $rbac := .Values.auth.rbac -}}
{{- if or $rbac.create $rbac.enabled (not (or (hasKey $rbac "create") (hasKey $rbac "enabled"))) }}true{{ end -}}
{{- end -}}

{{/*
Namespace, labels and annotations. The argument is a list: the root context, Argo CD's sync options if the object is to
outlive the release, and further annotations.
*/}}
{{- define "kvstore.metadata" -}}
{{- $root := first . -}}
{{- $labels := dict "app.kubernetes.io/name" "kvstore" "app.kubernetes.io/instance" $root.Release.Name "app.kubernetes.io/managed-by" $root.Release.Service -}}
{{- $annotations := mergeOverwrite (deepCopy ($root.Values.commonAnnotations | default dict)) (last .) -}}
{{- with index . 1 -}}
{{- $_ := set $annotations "helm.sh/resource-policy" "keep" -}}
{{- $_ := set $annotations "argocd.argoproj.io/sync-options" (list (get $annotations "argocd.argoproj.io/sync-options") . | compact | join ",") -}}
{{- end -}}
namespace: {{ $root.Release.Namespace | quote }}
labels: {{ mergeOverwrite $labels ($root.Values.commonLabels | default dict) | toJson }}
{{- with $annotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end -}}
