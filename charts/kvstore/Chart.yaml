apiVersion: v2
name: kvstore
description: One KVCluster with its users and backups. It needs the kvcluster operator, and can replace Bitnami's etcd chart
type: application
version: 0.12.0
appVersion: 0.12.0
kubeVersion: ">=1.29.0-0"
keywords: [etcd, key-value, raft]
