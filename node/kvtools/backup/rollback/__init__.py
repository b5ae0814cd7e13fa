"""Brings the keys of a prefix in a running cluster back to an earlier state.

`sources` reads that state, `plan` compares it with the present one, and `rounds` writes the difference.  The
first two leave their results on disk.  So memory doesn't grow with the data, and once a plan exists, a
compaction can't stop it.
"""
