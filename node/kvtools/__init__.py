"""The programs that are built on `kvclient`: kvctl, the console, backups and migrations.

PYTEST_DONT_REWRITE keeps pytest from warning if this is imported before `kvtools.pytest_plugin`.
"""
