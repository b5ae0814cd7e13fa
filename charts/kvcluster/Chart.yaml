apiVersion: v2
name: kvcluster
description: Operator for replicated key-value stores that speak etcd's v3 API
type: application
version: 0.12.0
appVersion: 0.12.0
kubeVersion: ">=1.29.0-0" # CEL rules of the CRDs use the quantity library
keywords: [etcd, key-value, raft, operator]
