"""The lane for a standby (`spec.follow`): it runs the pod that copies the source, and does the promotion."""
