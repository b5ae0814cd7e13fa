"""The programs that are built on `kvclient`: kvctl, the console, backups and moves."""
