"""The routes of reads and writes, which several services share."""
