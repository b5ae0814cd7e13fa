{{- if .Values.networkPolicy.enabled }}
# Outgoing connections are not restricted, because the chart doesn't know the API server's address.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvcluster.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvcluster.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "kvcluster.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: http
        # Istio's ambient mode tunnels connections to this port, and gives probes the address below.
        - port: 15008
        - port: 4143 # Linkerd's tunnel
      {{- with .Values.networkPolicy.metricsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
        - ipBlock: {cidr: 169.254.7.127/32}
      {{- end }}
{{- end }}
