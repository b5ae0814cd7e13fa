//go:build tools

// Package tools pins the monitoring programs. They share a module with the firewall, so client-go is compiled once.
package tools

import (
	_ "github.com/prometheus-operator/prometheus-operator/cmd/operator"
	_ "github.com/prometheus-operator/prometheus-operator/cmd/prometheus-config-reloader"
	_ "k8s.io/kube-state-metrics/v2"
)
