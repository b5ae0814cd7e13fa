"""The agent's command line. The result is one JSON object in the container's termination message."""

import argparse
import asyncio
import json
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from kvclient.stores import Key, StoreError, StoreOptions

from kvoperator.agent.errors import AgentError
from kvoperator.agent.places import former_place_of, place_of
from kvoperator.extra import missing_extra
from kvoperator.model.names import AUTH_PASSWORD, AUTH_USER, BACKUP_KEY, INITIAL_STATE

__all__ = ["add_commands"]

_MAX_TEXT = 1024
"""Maximum length of an error's text. The kubelet keeps 4 KiB of a termination message."""


def add_commands(parser: argparse.ArgumentParser) -> None:
    """Add the agent's commands to ``parser``. Each sets ``run``, a function that returns the exit code."""
    commands = parser.add_subparsers(dest="agent_command", required=True)
    snapshot = commands.add_parser("snapshot", help="stream a snapshot to a volume or a bucket")
    snapshot.add_argument("--endpoint", required=True, help="client URL of the cluster")
    snapshot.add_argument("--target", required=True, help="file:///path, or s3://, gs:// or az://bucket/key")
    snapshot.add_argument("--cluster-id", default="", help="ID that the cluster must have, in hexadecimal")
    snapshot.add_argument("--tls-dir", type=Path, help="folder with ca.crt, tls.crt and tls.key")
    snapshot.add_argument("--compress", action="store_true", help="compress the file with zstd")
    snapshot.set_defaults(run=lambda args: _report(lambda: _snapshot(args)))

    restore = commands.add_parser(
        "restore", help="create a data directory from a snapshot, unless it has content"
    )
    restore.add_argument("--source", required=True, help="file:///path, or s3://, gs:// or az://bucket/key")
    restore.add_argument("--sha256", default="", help="checksum that the file must have")
    restore.add_argument("--data-dir", required=True, type=Path, help="directory to create")
    restore.add_argument(
        "--name", required=True, help="name of the member; this and the flags below as for kvnode"
    )
    restore.add_argument("--initial-cluster", required=True)
    restore.add_argument("--initial-cluster-token", required=True)
    restore.add_argument("--initial-advertise-peer-urls", required=True)
    restore.add_argument(
        "--bump-revision", type=int, default=0, help="raise the revision by so much, and mark it compacted"
    )
    restore.set_defaults(run=lambda args: _report(lambda: _restore(args)))

    detach = commands.add_parser("detach", help="make a copied data directory that of a new cluster")
    detach.add_argument("--data-dir", required=True, type=Path, help="directory to change")
    detach.add_argument("--member", required=True, help="the only member that may continue")
    detach.add_argument("--name", required=True, help="this member; this and the flags below as for kvnode")
    detach.add_argument("--initial-cluster-token", required=True)
    detach.add_argument("--initial-advertise-peer-urls", required=True)
    detach.set_defaults(run=lambda args: _report(lambda: _detach(args)))

    for command in (snapshot, restore):
        command.add_argument(
            "--s3-endpoint", "--store-endpoint", help="URL of the store; default: the cloud's own"
        )
        command.add_argument("--s3-region", help="region of the bucket; default: $AWS_REGION or us-east-1")
        command.add_argument(
            "--s3-addressing-style",
            default="auto",
            choices=("auto", "path", "virtual"),
            help="whether the bucket's name is in the URL's path or in its host name",
        )


def _store_options(args: argparse.Namespace) -> StoreOptions:
    return StoreOptions(
        endpoint=args.s3_endpoint, region=args.s3_region, addressing_style=args.s3_addressing_style
    )


def _key() -> Key | None:
    text = os.environ.get(BACKUP_KEY)
    return None if text is None else Key.parse(text, "the encryption key")


def _snapshot(args: argparse.Namespace) -> dict[str, Any]:
    from kvclient.tokens import Credentials

    from kvoperator.agent.snapshot import take_snapshot

    user = os.environ.get(AUTH_USER)
    credentials = Credentials(user, os.environ.get(AUTH_PASSWORD, "")) if user else None
    place = place_of(args.target, _store_options(args))
    cluster_id = int(args.cluster_id, 16) if args.cluster_id else None

    async def take() -> dict[str, Any]:
        task = asyncio.current_task()
        assert task is not None
        # Don't raise an exception here: in the middle of grpc's code, it would crash the process.
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        result = await take_snapshot(
            args.endpoint,
            place,
            cluster_id=cluster_id,
            tls_directory=args.tls_dir,
            credentials=credentials,
            key=_key(),
            compress=args.compress,
        )
        return result.to_json()

    try:
        return asyncio.run(take())
    except asyncio.CancelledError:
        sys.exit(128 + signal.SIGTERM)


def _restore(args: argparse.Namespace) -> dict[str, Any]:
    from kvoperator.agent.restore import RestoreArguments, restore_snapshot

    if os.environ.get(INITIAL_STATE) == "existing":
        # Init containers run again when a node restarts. If the volume was lost, a second restore would give
        # the member its old ID, and it would have forgotten its vote and the entries that it acknowledged.
        return {"skipped": "the cluster was restored before"}
    return restore_snapshot(
        place_of(args.source, _store_options(args)),
        RestoreArguments(
            data_dir=args.data_dir,
            name=args.name,
            initial_cluster=args.initial_cluster,
            initial_cluster_token=args.initial_cluster_token,
            initial_advertise_peer_urls=args.initial_advertise_peer_urls,
            sha256=args.sha256 or None,
            key=_key(),
            bump_revision=args.bump_revision,
        ),
        former_place_of(args.source, _store_options(args)),
    )


def _detach(args: argparse.Namespace) -> dict[str, Any]:
    from kvnode.backup.detach import detach
    from kvnode.storage.errors import StorageError

    if args.name != args.member:
        # Fail, so that the pod's member doesn't start: its data still leads to the original.
        raise AgentError(f"only {args.member} may start")
    os.umask(0o077)  # LevelDB's files would be readable by all users
    url, token = args.initial_advertise_peer_urls, args.initial_cluster_token
    try:
        identity = detach(args.data_dir, name=args.name, peer_url=url, token=token)
    except (StorageError, OSError) as error:
        raise AgentError(f"can't detach the copy: {error}") from error
    return {"clusterID": f"{identity.cluster_id:x}"}


def _report(run: Callable[[], dict[str, Any]]) -> int:
    """Run a command; report its result in the termination message and in the container's output."""
    # The first process of a container ignores SIGTERM by default. End at once, and delete what is unfinished.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        result, code = run(), 0
    except (AgentError, StoreError) as error:
        result, code = {"error": str(error)[:_MAX_TEXT]}, 1
    except Exception as error:
        # Report the error even if it is a bug in the agent.
        problem = missing_extra(error) or f"{type(error).__name__}: {error}"
        result, code = {"error": problem[:_MAX_TEXT]}, 1
    text = json.dumps(result, sort_keys=True)
    print(text, file=sys.stderr if code else sys.stdout, flush=True)
    log = Path(os.environ.get("KVOPERATOR_TERMINATION_LOG", "/dev/termination-log"))
    if log.exists():
        log.write_text(text)
    return code
