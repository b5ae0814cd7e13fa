"""The prefix quotas that are checked before a write is proposed: write rate and size of history.

``apply.quotas`` enforces the limits on keys and bytes.
"""
