// Pins Flux's controllers. They have "replace" lines, so "go install" can't build them.
// After a change, run "go list -mod=mod -deps" on all three. "go mod tidy" would drop them.
module flux

go 1.27.0

require (
	github.com/fluxcd/helm-controller v1.7.3
	github.com/fluxcd/kustomize-controller v1.10.3
	github.com/fluxcd/source-controller v1.10.3
)

// The controllers' own go.mod files make these replacements.
replace (
	github.com/opencontainers/go-digest => github.com/opencontainers/go-digest v1.0.1-0.20231025023718-d50d2fec9c98
	sigs.k8s.io/kustomize/api => sigs.k8s.io/kustomize/api v0.21.1
	sigs.k8s.io/kustomize/kyaml => sigs.k8s.io/kustomize/kyaml v0.21.1
)
