apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: demo
  namespace: apps
  labels:
    app.kubernetes.io/name: kvcluster
    kvcluster.dev/cluster: demo
    app.kubernetes.io/instance: demo
    app.kubernetes.io/component: member
    app.kubernetes.io/part-of: kvcluster
    app.kubernetes.io/managed-by: kvoperator
  ownerReferences:
  - apiVersion: kvcluster.dev/v1beta1
    kind: KVCluster
    name: demo
    uid: 11111111-2222-3333-4444-555555555555
    controller: true
    blockOwnerDeletion: true
  annotations:
    kvcluster.dev/applied-hash: 4d2a8ed4fee29e94
spec:
  replicas: 5
  serviceName: demo-peers
  podManagementPolicy: Parallel
  updateStrategy:
    type: OnDelete
  revisionHistoryLimit: 2
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: kvcluster
      kvcluster.dev/cluster: demo
  template:
    metadata:
      labels:
        team: storage
        app.kubernetes.io/name: kvcluster
        kvcluster.dev/cluster: demo
        app.kubernetes.io/instance: demo
        app.kubernetes.io/component: member
        app.kubernetes.io/part-of: kvcluster
        app.kubernetes.io/managed-by: kvoperator
        kvcluster.dev/role: voter
        kvcluster.dev/serving: 'true'
      annotations:
        kubectl.kubernetes.io/default-container: kvnode
        note: kept
        kvcluster.dev/defaults: 0.2.0
        kvcluster.dev/spec-hash: b4f662eae807d465
        kvcluster.dev/initial-cluster: demo-0=https://demo-0.demo-peers.apps.svc:2380,demo-1=https://demo-1.demo-peers.apps.svc:2380,demo-2=https://demo-2.demo-peers.apps.svc:2380,demo-3=https://demo-3.demo-peers.apps.svc:2380,demo-4=https://demo-4.demo-peers.apps.svc:2380,demo-5=https://demo-5.demo-peers.apps.svc:2380,demo-6=https://demo-6.demo-peers.apps.svc:2380
        kvcluster.dev/initial-cluster-state: existing
    spec:
      serviceAccountName: demo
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
      terminationGracePeriodSeconds: 30
      containers:
      - name: kvnode
        image: example.org/node:0.10.0
        command:
        - kvnode
        args:
        - --name=$(POD_NAME)
        - --data-dir=/var/lib/kvnode/data
        - --listen-client-urls=https://0.0.0.0:2379
        - --advertise-client-urls=https://$(POD_NAME).demo-peers.apps.svc:2379
        - --listen-peer-urls=https://0.0.0.0:2380
        - --initial-advertise-peer-urls=https://$(POD_NAME).demo-peers.apps.svc:2380
        - --listen-metrics-urls=http://0.0.0.0:2381
        - --initial-cluster=$(INITIAL_CLUSTER)
        - --initial-cluster-state=$(INITIAL_CLUSTER_STATE)
        - --initial-cluster-token=apps/demo/11111111-2222-3333-4444-555555555555
        - --log-format=json
        - --heartbeat-interval=200
        - --election-timeout=2000
        - --snapshot-count=50000
        - --quota-backend-bytes=1073741824
        - --auto-compaction-mode=periodic
        - --auto-compaction-retention=1h
        - --max-request-bytes=2097152
        - --log-level=warn
        - --cert-file=/etc/kvcluster/client-tls/tls.crt
        - --key-file=/etc/kvcluster/client-tls/tls.key
        - --peer-cert-file=/etc/kvcluster/peer-tls/tls.crt
        - --peer-key-file=/etc/kvcluster/peer-tls/tls.key
        - --peer-trusted-ca-file=/etc/kvcluster/peer-tls/ca.crt
        - --peer-client-cert-auth
        - --peer-skip-client-san-verification
        - --peer-cert-allowed-hostname=peers.demo.example.org
        - --trusted-ca-file=/etc/kvcluster/client-tls/ca.crt
        - --client-cert-auth
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: INITIAL_CLUSTER
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.annotations['kvcluster.dev/initial-cluster']
        - name: INITIAL_CLUSTER_STATE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.annotations['kvcluster.dev/initial-cluster-state']
        - name: KVNODE_TERMINATION_LOG
          value: /dev/termination-log
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.namespace
        - name: ETCD_PEER_DOMAIN
          value: demo-peers.$(POD_NAMESPACE).svc
        - name: KVCTL_ENDPOINTS
          value: https://$(POD_NAME).demo-peers.apps.svc:2379
        - name: ETCD_QUOTA_COMPACTION
          value: 'true'
        ports:
        - name: client
          containerPort: 2379
          protocol: TCP
        - name: peer
          containerPort: 2380
          protocol: TCP
        - name: metrics
          containerPort: 2381
          protocol: TCP
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
        terminationMessagePath: /dev/termination-log
        terminationMessagePolicy: File
        volumeMounts:
        - name: data
          mountPath: /var/lib/kvnode
        - name: tmp
          mountPath: /tmp
        - name: client-tls
          mountPath: /etc/kvcluster/client-tls
          readOnly: true
        - name: peer-tls
          mountPath: /etc/kvcluster/peer-tls
          readOnly: true
        - name: kvctl-tls
          mountPath: /etc/kvcluster/client
          readOnly: true
        lifecycle:
          preStop:
            exec:
              command:
              - sleep
              - '3'
        startupProbe:
          httpGet:
            path: /livez
            port: metrics
            scheme: HTTP
          periodSeconds: 1
          timeoutSeconds: 5
          failureThreshold: 1800
        readinessProbe:
          httpGet:
            path: /readyz?exclude=linearizable_read
            port: metrics
            scheme: HTTP
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 3
        livenessProbe:
          httpGet:
            path: /livez
            port: metrics
            scheme: HTTP
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        imagePullPolicy: Always
        resources:
          requests:
            cpu: 500m
            memory: 1Gi
          limits:
            memory: 1Gi
      volumes:
      - name: tmp
        emptyDir: {}
      - name: client-tls
        secret:
          secretName: demo-client
          defaultMode: 288
      - name: peer-tls
        secret:
          secretName: demo-peer
          defaultMode: 288
      - name: kvctl-tls
        projected:
          defaultMode: 288
          sources:
          - secret:
              name: demo-root-applied
              optional: true
              items:
              - key: username
                path: username
              - key: password
                path: password
          - secret:
              name: demo-client
              optional: true
              items:
              - key: ca.crt
                path: ca.crt
              - key: tls.crt
                path: tls.crt
              - key: tls.key
                path: tls.key
      imagePullSecrets:
      - name: pull
      nodeSelector:
        disk: ssd
      tolerations:
      - key: dedicated
        operator: Exists
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: zone
        whenUnsatisfiable: ScheduleAnyway
      priorityClassName: high
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/name: kvcluster
                kvcluster.dev/cluster: demo
            topologyKey: kubernetes.io/hostname
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      labels:
        app.kubernetes.io/name: kvcluster
        kvcluster.dev/cluster: demo
        kvcluster.dev/cluster-uid: 11111111-2222-3333-4444-555555555555
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 1Gi
      storageClassName: fast
