"""The keys of the state database are part of its format."""

import itertools

from kvnode.storage.keyspace import revision_key, split_revision_key


def test_a_revisions_key_has_both_numbers_in_eight_bytes() -> None:
    mains = [0, 1, 0x01020304, 2**32 - 1, 2**32, 2**63 - 1]
    for main, sub, is_deletion in itertools.product(mains, [0, 7, 255, 256], [False, True]):
        key = revision_key(main, sub, is_deletion)
        assert key == b"r" + main.to_bytes(8, "big") + sub.to_bytes(8, "big") + b"t" * is_deletion
        assert split_revision_key(key) == (main, sub, is_deletion)
