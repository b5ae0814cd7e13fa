"""Backups in a folder or bucket: snapshots, and the changes between them.

`archiver` writes an `archive.Archive`.  `plan` decides from a `listing` what a restore would give,
`restoring` carries that out, and `verify` tests it.  `rollback` puts keys back into a running cluster.

- An archive has the backups of one cluster.
- A generation is the part of an archive with one history of revisions.  A catalog lists its files.
- A segment is a file of changes.  A note is an empty file with metadata in its name.
- A window is a snapshot with the segments that continue it.  A point is a revision or time to restore.
- A hole is a period in which the times of writes are unknown.  A gap lacks the writes themselves.
- A proof is a test restore.
"""
