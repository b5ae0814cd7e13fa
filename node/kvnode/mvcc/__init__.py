"""Revisions of keys: index, records, compaction, hashes and watches, without clocks, threads or sockets.

As in etcd, each put or deletion has a revision ``(main, sub)``.  The modules here share these terms:

packed revision  that pair and a bit for deletions, in one integer (``revision``).  It names a key's version.
record           the serialized ``KeyValue`` that is stored for a put or deletion (``records``)
stub          a record without its value, if that is large and kept outside LevelDB (``storage.values``)
seal, stamp      metadata between the records: the end of a write batch, and the leader's time
step             a part of long work, after which the event loop may run (``base.steps``)
"""
