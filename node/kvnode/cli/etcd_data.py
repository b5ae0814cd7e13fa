"""Tells a user who starts a member on etcd's data directory how to move the data."""

import shlex
from glob import glob
from os.path import exists, isdir

from kvnode.config.node import NodeConfig

__all__ = ["moving_advice"]


def moving_advice(config: NodeConfig) -> str | None:
    """Return the commands for this member's flags, or None if the data directory isn't etcd's."""
    old = config.data_dir
    if exists(old / "identity.json") or not (
        isdir(old / "member/snap") or glob("member/wal/*.wal", root_dir=old)
    ):
        return None
    folders = {"data-dir": old, "wal-dir": config.wal_dir}
    new = [f"--{flag}={folder.absolute()}-kvcluster" for flag, folder in folders.items() if folder]
    own_urls = [str(url) for url in config.initial_advertise_peer_urls]
    members = {**config.initial_cluster, config.name: own_urls}
    restore = [
        *("kvctl", "snapshot", "restore", "etcd.snapshot", *new),
        f"--name={config.name}",
        "--initial-cluster=" + ",".join(f"{name}={url}" for name, urls in members.items() for url in urls),
        f"--initial-advertise-peer-urls={','.join(own_urls)}",
    ]
    endpoints = [f"--endpoints={url}" for url in config.advertise_client_urls][:1]
    return (
        f"{old}: holds the data of an etcd member, which kvnode can't use as it is. Nothing was changed.\n"
        "To move the data, stop etcd's clients, and save a snapshot while etcd runs:\n"
        f"    {shlex.join(['etcdctl', *endpoints, 'snapshot', 'save', 'etcd.snapshot'])}\n"
        "Stop etcd, and restore the same file for every member. For this one:\n"
        f"    {shlex.join(restore)}\n"
        f"Then start kvnode with {shlex.join(new)}.\n"
        f"If etcd no longer starts, restore {old / 'member/snap/db'} instead, which can lack the last writes."
    )
