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
    kvcluster.dev/applied-hash: fafdd442c9072093
spec:
  replicas: 1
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
        kvcluster.dev/defaults: 0.2.0
        kvcluster.dev/spec-hash: 000cd55dc10b6f2a
        kvcluster.dev/initial-cluster: demo-0=https://demo-0.demo-peers.apps.svc:2380
        kvcluster.dev/initial-cluster-state: new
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
        image: registry:5000/kvcluster-node:1.0
        command:
        - kvnode
        args:
        - --name=$(POD_NAME)
        - --data-dir=/var/lib/kvnode/data
        - --listen-client-urls=http://0.0.0.0:2379
        - --advertise-client-urls=http://$(POD_NAME).demo-peers.apps.svc:2379
        - --listen-peer-urls=https://0.0.0.0:2380
        - --initial-advertise-peer-urls=https://$(POD_NAME).demo-peers.apps.svc:2380
        - --listen-metrics-urls=http://0.0.0.0:2381
        - --initial-cluster=$(INITIAL_CLUSTER)
        - --initial-cluster-state=$(INITIAL_CLUSTER_STATE)
        - --initial-cluster-token=apps/demo/11111111-2222-3333-4444-555555555555
        - --log-format=json
        - --peer-cert-file=/etc/kvcluster/peer-tls/tls.crt
        - --peer-key-file=/etc/kvcluster/peer-tls/tls.key
        - --peer-trusted-ca-file=/etc/kvcluster/peer-tls/ca.crt
        - --peer-client-cert-auth
        - --peer-skip-client-san-verification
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
        resources:
          requests:
            cpu: 100m
            memory: 256Mi
      volumes:
      - name: tmp
        emptyDir: {}
      - name: peer-tls
        secret:
          secretName: demo-peer-tls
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
      - name: backup
        persistentVolumeClaim:
          claimName: backups
          readOnly: true
      initContainers:
      - name: restore
        image: registry:5000/kvcluster-operator:1.0
        command:
        - kvoperator
        - agent
        - restore
        args:
        - --source=file:///snapshots/demo/s.snapshot
        - --data-dir=/var/lib/kvnode/data
        - --name=demo-0
        - --initial-cluster=demo-0=https://demo-0.demo-peers.apps.svc:2380
        - --initial-cluster-token=apps/demo/11111111-2222-3333-4444-555555555555
        - --initial-advertise-peer-urls=https://demo-0.demo-peers.apps.svc:2380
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
        - name: backup
          mountPath: /snapshots
          readOnly: true
        - name: tmp
          mountPath: /tmp
        env:
        - name: INITIAL_CLUSTER_STATE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.annotations['kvcluster.dev/initial-cluster-state']
        - name: KVOPERATOR_ACCESS
          value: none
        resources:
          requests:
            cpu: 100m
            memory: 256Mi
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: kvcluster
                  kvcluster.dev/cluster: demo
              topologyKey: kubernetes.io/hostname
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              labelSelector:
                matchLabels:
                  kvcluster.dev/backup-claim: 716cc35d988ba832
              topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: kvcluster
            kvcluster.dev/cluster: demo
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
