"""The lane that asks cert-manager for the certificates of a cluster with `tls.issuerRef`."""
