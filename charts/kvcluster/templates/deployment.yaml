apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "kvcluster.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvcluster.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicaCount }}
  selector:
    matchLabels:
      {{- include "kvcluster.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "kvcluster.labelsWith" (list . .Values.podLabels) | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "kvcluster.serviceAccountName" . }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      terminationGracePeriodSeconds: 30
      securityContext:
        {{- include "kvcluster.podSecurityContext" . | nindent 8 }}
      containers:
        - name: operator
          image: {{ include "kvcluster.image" (list .Values.image .Chart) }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [run]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: KVOPERATOR_NODE_IMAGE
              value: {{ include "kvcluster.image" (list .Values.defaultImage .Chart) | quote }}
            - name: KVOPERATOR_AGENT_IMAGE
              value: {{ include "kvcluster.image" (list .Values.image .Chart) | quote }}
            - name: KVOPERATOR_WATCH_NAMESPACES
              value: {{ join "," .Values.watchNamespaces | quote }}
            {{- if .Values.rbac.watchSecrets }}
            - name: KVOPERATOR_WATCH_SECRETS
              value: "true"
            {{- end }}
            - name: KVOPERATOR_LEASE_NAME
              value: {{ include "kvcluster.fullname" . }}
            - name: KVOPERATOR_LOG_LEVEL
              value: {{ .Values.logLevel }}
            - name: KVOPERATOR_LOG_FORMAT
              value: {{ .Values.logFormat }}
            - name: KVOPERATOR_CONSENT
              value: {{ eq .Values.consent.mode "Warn" | ternary "Warn" "Enforce" }}
            - name: KVOPERATOR_ALLOWED_ISSUERS
              value: {{ join "," .Values.consent.issuers | quote }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: http
              containerPort: 8080
          # On a full node, a start with only the requested CPU outlasts the liveness probe.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 600
          # Fails if the process doesn't respond, or if a pass over a cluster takes more than two minutes.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 8
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- include "kvcluster.containerSecurityContext" . | nindent 12 }}
          volumeMounts:
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: tmp
          emptyDir: {}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "kvcluster.selectorLabels" . | nindent 20 }}
        {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- toYaml . | nindent 8 }}
      {{- end }}
