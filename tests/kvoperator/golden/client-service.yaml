apiVersion: v1
kind: Service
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
    kvcluster.dev/applied-hash: 6c72df9fe503ab9a
spec:
  ipFamilyPolicy: PreferDualStack
  type: ClusterIP
  selector:
    app.kubernetes.io/name: kvcluster
    kvcluster.dev/cluster: demo
    kvcluster.dev/role: voter
    kvcluster.dev/serving: 'true'
  ports:
  - name: client
    port: 2379
    targetPort: client
    protocol: TCP
    appProtocol: tcp
