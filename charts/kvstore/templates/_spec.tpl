{{/* The spec of the KVCluster, as YAML. Strings in it may use templates, such as {{ .Release.Name }}. */}}
{{- define "kvstore.spec" -}}
{{- $values := .Values -}}
{{- $global := $values.global | default dict -}}

{{- $storage := dict "size" $values.persistence.size -}}
{{- with coalesce $values.persistence.storageClass $global.defaultStorageClass $global.storageClass -}}
  {{- $_ := set $storage "storageClassName" (ternary "" . (eq . "-")) -}}
{{- end -}}

{{- /* The operator would turn on a login that is left out. */ -}}
{{- $auth := dict "managed" false -}}
{{- if include "kvstore.hasAuth" . -}}
  {{- $_ := set $auth "managed" true -}}
  {{- if or $values.auth.rbac.existingSecret $values.auth.rbac.rootPassword -}}
    {{- $_ := set $auth "secretName" ($values.auth.rbac.existingSecret | default (include "kvstore.fullname" .)) -}}
  {{- end -}}
{{- end -}}

{{- $pullSecrets := list -}}
{{- range $global.imagePullSecrets -}}
  {{- $pullSecrets = append $pullSecrets (ternary (dict "name" .) . (kindIs "string" .)) -}}
{{- end -}}

{{- $settings := include "kvstore.settings" . | fromYaml -}}
{{- $pod := pick $values "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" "priorityClassName" -}}
{{- $pod = include "kvstore.filled" (set $pod "env" $settings.env) | fromYaml -}}
{{- $metadata := include "kvstore.filled" (dict "labels" $values.podLabels "annotations" $values.podAnnotations) | fromYaml -}}

{{- $spec := include "kvstore.filled" (dict
  "replicas" $values.replicaCount
  "readers" $values.readers
  "antiAffinity" (ternary "Required" "" (eq (toString $values.podAntiAffinityPreset) "hard"))
  "storage" $storage
  "auth" $auth
  "backup" $values.backup
  "commonMetadata" $values.commonMetadata
  "quotas" $values.quotas
  "config" $settings.config
  "resources" $values.resources
  "imagePullSecrets" $pullSecrets
  "service" (include "kvstore.filled" (pick $values.service "type" "annotations" "loadBalancerSourceRanges") | fromYaml)
  "podTemplate" (include "kvstore.filled" (dict "metadata" $metadata "spec" $pod) | fromYaml)
) | fromYaml -}}
{{- /* Its two fields exclude each other, so the section is replaced as a whole. */ -}}
{{- if and $spec.config (dig "config" "autoCompaction" nil $values.spec) -}}
  {{- $_ := unset $spec.config "autoCompaction" -}}
{{- end -}}
{{- $spec = mergeOverwrite $spec (deepCopy $values.spec) -}}

{{- /*
With a login, TLS is left to the operator, which gives it to a new cluster and leaves an existing one as it is. The chart can't
tell them apart: to `helm template`, every release is new.
*/ -}}
{{- if not $spec.tls -}}
  {{- $_ := unset $spec "tls" -}}
  {{- $switches := list (get ($values.auth.client | default dict) "secureTransport") (get ($values.auth.tls | default dict) "enabled") -}}
  {{- if or (has false $switches) (not (or $spec.auth.managed $spec.auth.secretName)) -}}
    {{- $_ := set $spec "tls" (dict "managed" false) -}}
  {{- end -}}
{{- end -}}
{{- tpl (toYaml $spec) . -}}
{{- end -}}

{{/* A map without its empty entries, as YAML. */}}
{{- define "kvstore.filled" -}}
{{- $filled := dict -}}
{{- range $key, $value := . }}{{ if $value }}{{ $_ := set $filled $key $value }}{{ end }}{{ end -}}
{{- toYaml $filled -}}
{{- end -}}

{{/* Splits etcd's settings into `config` and `env`. The operator's flags would override the variables that it has fields for. */}}
{{- define "kvstore.settings" -}}
{{- $fields := dict
  "ETCD_QUOTA_BACKEND_BYTES" "quota"
  "ETCD_HEARTBEAT_INTERVAL" "heartbeatIntervalMilliseconds"
  "ETCD_ELECTION_TIMEOUT" "electionTimeoutMilliseconds"
  "ETCD_MAX_REQUEST_BYTES" "maxRequestSize"
  "ETCD_SNAPSHOT_COUNT" "logCompactionEntries"
-}}
{{- $config := dict -}}
{{- $env := list -}}
{{- $mode := .Values.autoCompactionMode -}}
{{- $retention := .Values.autoCompactionRetention | default "" -}}
{{- range .Values.extraEnvVars -}}
  {{- if hasKey $fields .name -}}
    {{- if not (regexMatch "^[0-9]+$" (.value | default "")) -}}
      {{- fail (printf "extraEnvVars: the value of %s must be a whole number" .name) -}}
    {{- end -}}
    {{- $_ := set $config (get $fields .name) (atoi .value) -}}
  {{- else if and .value (eq .name "ETCD_AUTO_COMPACTION_MODE") -}}
    {{- $mode = .value -}}
  {{- else if and .value (eq .name "ETCD_AUTO_COMPACTION_RETENTION") -}}
    {{- $retention = .value -}}
  {{- else -}}
    {{- $env = append $env . -}}
  {{- end -}}
{{- end -}}

{{- if not (kindIs "string" $retention) }}{{ $retention = int64 $retention | toString }}{{ end -}}
{{- $isNumber := regexMatch "^[0-9]*$" $retention -}}
{{- if eq ($mode | default "periodic") "revision" -}}
  {{- if not $isNumber }}{{ fail (printf "autoCompactionRetention must be a number of revisions, not %s" $retention) }}{{ end -}}
  {{- with atoi $retention }}{{ $_ := set $config "autoCompaction" (dict "retentionRevisions" .) }}{{ end -}}
{{- else if or $isNumber (regexMatch "^([0-9]+[hms])+$" $retention) -}}
  {{- /* As in etcd, a number without a unit means hours. */ -}}
  {{- $seconds := ternary (mul (atoi $retention) 3600) 0 $isNumber -}}
  {{- range $unit, $size := dict "h" 3600 "m" 60 "s" 1 -}}
    {{- range regexFindAll (print "[0-9]+" $unit) $retention -1 -}}
      {{- $seconds = add $seconds (mul (trimSuffix $unit . | atoi) $size) -}}
    {{- end -}}
  {{- end -}}
  {{- with $seconds }}{{ $_ := set $config "autoCompaction" (dict "retentionSeconds" .) }}{{ end -}}
{{- else -}}
  {{- fail (printf "autoCompactionRetention must be a time such as 1h or 30m, not %s" $retention) -}}
{{- end -}}
{{- dict "config" $config "env" $env | toYaml -}}
{{- end -}}
