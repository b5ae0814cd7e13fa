"""The Kubernetes operator for KVClusters.

PYTEST_DONT_REWRITE keeps pytest from warning if this is imported before `kvtools.pytest_plugin`.
"""
