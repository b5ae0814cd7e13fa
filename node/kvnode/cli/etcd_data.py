"""Starts a member on etcd's data directory, or tells the user how to migrate the data."""

import os
import shlex
from pathlib import Path

from kvnode.cli.image.defaults import IMAGE_VARIABLE
from kvnode.cli.image.volumes import Volumes, read_volumes
from kvnode.config.node import NodeConfig
from kvnode.server.errors import ExitCode, StartError

__all__ = ["import_etcd_data"]


def import_etcd_data(config: NodeConfig) -> None:
    """Import the folder ``member``, if ``etcdutl`` has restored it and etcd has never run on it."""
    if not os.path.exists(config.data_dir / "member"):
        return
    # These imports are slow, and --help doesn't need them.
    from kvnode.storage.directory.layout import DataPaths
    from kvnode.storage.directory.member_folder import has_etcd_data

    if not has_etcd_data(DataPaths.of(config.data_dir)):
        return
    from kvnode.etcd_scripts.importing import UsedByEtcdError, import_restored  # slow, and rarely needed

    try:
        import_restored(config.data_dir, config.wal_dir)
    except UsedByEtcdError as error:
        raise StartError(_moving_advice(config), exit_code=ExitCode.FOREIGN) from error


def _path_on_same_volume(folder: Path, name: str, volumes: Volumes) -> str:
    """Return a new path on the volume of ``folder``: beside it, or inside it if it is the mount point."""
    return f"{folder.absolute()}{'/' if folder.resolve() in volumes.mounts else '-'}{name}"


def _moving_advice(config: NodeConfig) -> str:
    """Return instructions for migrating etcd's data, with commands that match this member's flags."""
    old = config.data_dir
    folders = {"data-dir": old, "wal-dir": config.wal_dir}
    volumes = read_volumes()
    new = [
        f"--{flag}={_path_on_same_volume(folder, 'kvcluster', volumes)}"
        for flag, folder in folders.items()
        if folder
    ]
    # In an image, the snapshot must be on a volume: etcd's container and ours share nothing else.
    snapshot = (
        _path_on_same_volume(old, "snapshot", volumes) if os.environ.get(IMAGE_VARIABLE) else "etcd.snapshot"
    )
    own_urls = [str(url) for url in config.initial_advertise_peer_urls]
    members = {**config.initial_cluster, config.name: own_urls}
    restore = [
        *("kvctl", "snapshot", "restore", snapshot, *new),
        f"--name={config.name}",
        "--initial-cluster=" + ",".join(f"{name}={url}" for name, urls in members.items() for url in urls),
        f"--initial-advertise-peer-urls={','.join(own_urls)}",
    ]
    endpoints = [f"--endpoints={url}" for url in config.advertise_client_urls][:1]
    return (
        f"{old}: holds the data of an etcd member, which kvnode can't use as it is. Nothing was changed.\n"
        "To move the data, stop etcd's clients, and save a snapshot while etcd runs:\n"
        f"    {shlex.join(['etcdctl', *endpoints, 'snapshot', 'save', snapshot])}\n"
        "Stop etcd, and restore the same file for every member. For this one:\n"
        f"    {shlex.join(restore)}\n"
        f"Then start kvnode with {shlex.join(new)}.\n"
        f"If etcd no longer starts, restore {old / 'member/snap/db'} instead, which can lack the last writes."
    )
