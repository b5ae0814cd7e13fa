"""Applies `spec.commonMetadata` to the pods and volume claims that exist, without a restart."""
