"""The write-ahead log, whose files hold the Raft log."""
