apiVersion: batch/v1
kind: Job
metadata:
  name: kvs-daily
  namespace: apps
  labels: &id001
    app.kubernetes.io/name: kvcluster-snapshot
    app.kubernetes.io/component: snapshot
    app.kubernetes.io/part-of: kvcluster
    app.kubernetes.io/managed-by: kvoperator
    kvcluster.dev/snapshot: daily
  ownerReferences:
  - apiVersion: kvcluster.dev/v1beta1
    kind: KVSnapshot
    name: daily
    uid: 99999999-2222-3333-4444-555555555555
    controller: true
    blockOwnerDeletion: true
spec:
  backoffLimit: 1
  activeDeadlineSeconds: 3600
  template:
    metadata:
      labels: *id001
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: snapshot
        image: registry:5000/kvcluster-operator:1.0
        command:
        - kvoperator
        - agent
        - snapshot
        args:
        - --endpoint=https://demo.apps.svc:2379
        - --cluster-id=c0ffee
        - --target=s3://backups/prod/apps/demo/daily-99999999.snapshot
        - --keep-existing
        - --s3-addressing-style=path
        - --s3-endpoint=http://minio:9000
        - --s3-region=eu-1
        - --tls-dir=/etc/kvcluster/operator-tls
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
        terminationMessagePath: /dev/termination-log
        terminationMessagePolicy: File
        volumeMounts:
        - name: operator-tls
          mountPath: /etc/kvcluster/operator-tls
          readOnly: true
        - name: tmp
          mountPath: /tmp
        env:
        - name: AWS_ACCESS_KEY_ID
          valueFrom:
            secretKeyRef:
              name: s3
              key: AWS_ACCESS_KEY_ID
        - name: AWS_SECRET_ACCESS_KEY
          valueFrom:
            secretKeyRef:
              name: s3
              key: AWS_SECRET_ACCESS_KEY
        - name: AWS_SESSION_TOKEN
          valueFrom:
            secretKeyRef:
              name: s3
              key: AWS_SESSION_TOKEN
              optional: true
        imagePullPolicy: Always
        resources:
          requests:
            memory: 128Mi
            cpu: 100m
          limits:
            memory: 1Gi
      volumes:
      - name: tmp
        emptyDir: {}
      - name: operator-tls
        secret:
          secretName: demo-client
          defaultMode: 288
      imagePullSecrets:
      - name: pull
      tolerations:
      - key: dedicated
        operator: Exists
      nodeSelector:
        disk: ssd
