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
        - --endpoint=http://demo.apps.svc:2379
        - --cluster-id=c0ffee
        - --target=file:///snapshots/demo/apps/demo/daily-99999999.snapshot
        - --keep-existing
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
        terminationMessagePath: /dev/termination-log
        terminationMessagePolicy: File
        volumeMounts:
        - name: backup
          mountPath: /snapshots
          readOnly: false
        - name: tmp
          mountPath: /tmp
      volumes:
      - name: tmp
        emptyDir: {}
      - name: backup
        persistentVolumeClaim:
          claimName: backups
          readOnly: false
      affinity:
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              labelSelector:
                matchLabels:
                  kvcluster.dev/backup-claim: 716cc35d988ba832
              topologyKey: kubernetes.io/hostname
