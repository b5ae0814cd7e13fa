"""Reads the current records of a store into its cache, as after a start or a snapshot."""

from contextlib import closing
from itertools import islice

from kvnode.base.steps import RECORDS_PER_STEP, Steps
from kvnode.mvcc.records import key_of_record
from kvnode.mvcc.revision import key_of, pack, parse_key
from kvnode.mvcc.store import PUT_KEY_BYTES, Store
from kvnode.storage.keyspace import REVISION_PREFIX
from kvnode.storage.values.references import is_reference, without_value

__all__ = ["fill_cache"]


def fill_cache(store: Store) -> Steps[None]:
    """Stop once a record finds no room.  Writes may go on between the steps."""
    current = store.cache.current
    current.is_incomplete = False
    # Later writes add their own records.
    start, stop = REVISION_PREFIX, key_of(pack(store.writer_revision + 1, 0))
    while start < stop and not (current.is_incomplete or store.is_unloaded):
        # A snapshot for the whole job would keep compactions from freeing space.
        with closing(store.engine.snapshot()) as view:
            rows = list(islice(view.stored_from(start), RECORDS_PER_STEP))
        for db_key, stored in rows:
            if len(db_key) == PUT_KEY_BYTES and db_key < stop:
                packed = parse_key(db_key)
                stub = without_value(stored)[0] if is_reference(db_key, stored) else stored
                if store.index.latest(key_of_record(stub)) == packed:
                    store.cache.keep(packed, stored)
        start = rows[-1][0] + b"\0" if rows else stop
        yield None
