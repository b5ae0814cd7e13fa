apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: demo-peers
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
    kvcluster.dev/respect-policies: 'true'
    kvcluster.dev/applied-hash: 160dc4108e974767
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: kvcluster
      kvcluster.dev/cluster: demo
  policyTypes:
  - Ingress
  ingress:
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/name: kvcluster
          kvcluster.dev/cluster: demo
    ports:
    - port: 2380
      protocol: TCP
  - ports:
    - port: 2379
      protocol: TCP
    - port: 2381
      protocol: TCP
    - port: 1
      endPort: 2379
      protocol: TCP
    - port: 2381
      endPort: 65535
      protocol: TCP
    - port: 1
      endPort: 65535
      protocol: UDP
