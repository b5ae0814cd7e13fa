"""The lane that runs the archiver of a cluster with `spec.backup`, and reports on its backups."""
