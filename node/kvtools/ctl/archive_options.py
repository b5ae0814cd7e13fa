"""The options and the output that all commands for an archive share."""

import json
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kvtools.ctl.session import CommandFailedError, session
from kvtools.ctl.values import TIME
from kvtools.output.log_lines import stderr_handler
from kvtools.output.stdout import echo

if TYPE_CHECKING:
    from kvtools.backup.archive import Archive

__all__ = [
    "GENERATION",
    "SCRATCH",
    "logging_to_stderr",
    "opened_archive",
    "print_result",
    "store_options",
    "with_archive",
    "with_point",
]

Command = Callable[..., None]

GENERATION = click.option(
    "--generation",
    type=click.IntRange(min=1),
    help="Which timeline to use, if the cluster has had several.  `backup list` shows them.",
)
SCRATCH = click.option(
    "--scratch-dir",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Directory for temporary copies of the data.",
)


def store_options(command: Command) -> Command:
    """Give a command the options that `opened_archive` takes."""
    key = click.option(
        "--encryption-key",
        metavar="FILE",
        help="An age key, as age-keygen writes it.  To write backups, the public key is enough.",
    )
    endpoint = click.option(
        "--store-endpoint", metavar="URL", help="Address of the store, if it isn't the cloud's own."
    )
    region = click.option("--store-region", metavar="REGION", help="Region of the bucket.")
    unencrypted = click.option(
        "--allow-unencrypted", is_flag=True, help="With a key, also read files from before the encryption."
    )
    return key(unencrypted(endpoint(region(command))))


@contextmanager
def opened_archive(
    url: str,
    encryption_key: str | None,
    allow_unencrypted: bool,
    store_endpoint: str | None,
    store_region: str | None,
) -> Iterator["Archive"]:
    """Open an archive, and report its warnings and errors."""
    from kvtools.backup.archive import Archive
    from kvtools.changes.errors import BackupError
    from kvtools.stores import Key, StoreError, StoreOptions, open_store

    try:
        with logging_to_stderr():
            key = None if encryption_key is None else Key.load(encryption_key)
            key = key and replace(key, allows_unencrypted=allow_unencrypted)
            options = StoreOptions(endpoint=store_endpoint, region=store_region)
            yield session().archive or Archive(open_store(url, options), key)
    except (BackupError, StoreError) as error:
        raise CommandFailedError(str(error)) from None


def with_archive(command: Command) -> Command:
    """Give a command the archive that its URL and options name."""

    @click.argument("url")
    @store_options
    @wraps(command)
    def opening(
        url: str,
        encryption_key: str | None,
        allow_unencrypted: bool,
        store_endpoint: str | None,
        store_region: str | None,
        **rest: Any,
    ) -> None:
        session().require_format("backup", ("simple", "json"))
        with opened_archive(url, encryption_key, allow_unencrypted, store_endpoint, store_region) as archive:
            command(archive, **rest)

    return opening


def with_point(command: Command) -> Command:
    @click.option("--revision", type=click.IntRange(min=1), help="The revision to go back to.")
    @click.option(
        "--time",
        "moment",
        type=TIME,
        help="The time to go back to: 14:02, 10m or 2026-12-24T14:02:00Z.  Without a zone, it is local.",
    )
    @GENERATION
    @wraps(command)
    def choosing(
        *arguments: Any, revision: int | None, moment: int | None, generation: int | None, **rest: Any
    ) -> None:
        from kvtools.backup.catalog import Point

        if revision is not None and moment is not None:
            raise click.UsageError("give either --revision or --time")
        command(*arguments, Point(revision, moment, generation), **rest)

    return choosing


def print_result(text: str, **fields: object) -> None:
    echo(text if session().is_plain else json.dumps(fields))


@contextmanager
def logging_to_stderr(level: int = logging.WARNING) -> Iterator[None]:
    """Print the messages of `kvtools.backup` on standard error."""
    logger = logging.getLogger("kvtools")
    former = logger.level, logger.handlers
    logger.setLevel(level)
    logger.handlers = [stderr_handler()]
    try:
        yield
    finally:
        logger.setLevel(former[0])
        logger.handlers = former[1]
