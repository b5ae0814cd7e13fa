//go:build tools

// Package tools pins etcd 3.7, the first version with RangeStream.
package tools

import _ "go.etcd.io/etcd/server/v3"
