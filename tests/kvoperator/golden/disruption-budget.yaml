apiVersion: policy/v1
kind: PodDisruptionBudget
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
    kvcluster.dev/applied-hash: 8cce62e7a2b8a30d
spec:
  minAvailable: 3
  selector:
    matchLabels:
      app.kubernetes.io/name: kvcluster
      kvcluster.dev/cluster: demo
      kvcluster.dev/role: voter
      kvcluster.dev/serving: 'true'
  unhealthyPodEvictionPolicy: AlwaysAllow
