# `helm test` checks that the operator's service account may list its kinds.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "kvcluster.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    app.kubernetes.io/name: kvoperator-test
    app.kubernetes.io/instance: {{ .Release.Name }}
    {{- with .Values.commonLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "kvcluster.serviceAccountName" . }}
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    {{- include "kvcluster.podSecurityContext" . | nindent 4 }}
  containers:
    - name: test
      image: {{ include "kvcluster.image" (list .Values.image .Chart) }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command:
        - python
        - -c
        - |
          import json, pathlib, socket, ssl, time, urllib.request
          deadline = time.monotonic() + 30  # some network plugins refuse a new pod at first
          while time.monotonic() < deadline:
              try:
                  socket.create_connection(("kubernetes.default.svc", 443), 3).close()
                  break
              except OSError:
                  time.sleep(0.5)
          home = pathlib.Path("/var/run/secrets/kubernetes.io/serviceaccount")
          trust = ssl.create_default_context(cafile=home / "ca.crt")
          trust.verify_flags &= ~ssl.VERIFY_X509_STRICT  # it would refuse the CAs of many clusters
          for scope in {{ ternary "[\"\"]" (printf "[f\"namespaces/{name}/\" for name in %s]" (toJson .Values.watchNamespaces)) (empty .Values.watchNamespaces) }}:
              for kind in ("kvclusters", "kvsnapshots", "kvusers"):
                  url = f"https://kubernetes.default.svc/apis/kvcluster.dev/v1beta1/{scope}{kind}?limit=1"
                  token = (home / "token").read_text()
                  request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
                  with urllib.request.urlopen(request, context=trust, timeout=10) as answer:
                      print(url, answer.status, json.load(answer)["kind"])
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      securityContext:
        {{- include "kvcluster.containerSecurityContext" . | nindent 8 }}
