"""The backup and restore agent.

It runs in Jobs, init containers and the archiver's pod, and doesn't use the Kubernetes API.
"""
