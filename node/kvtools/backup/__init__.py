"""Backups in a folder or bucket: snapshots, and the changes between them.

`archiver` writes an `archive.Archive`, `restoring` restores and proves it, and `undelete` puts keys back into
a running cluster.
"""
